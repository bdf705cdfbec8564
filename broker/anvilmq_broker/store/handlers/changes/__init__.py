"""Saves changed jobs, and updates the rows that refer to them."""
