"""Decides when jobs expire, schedulers fire and old rows are deleted."""
