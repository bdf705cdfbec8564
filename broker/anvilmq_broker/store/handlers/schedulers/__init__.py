"""Stores schedulers and fires their ticks."""
