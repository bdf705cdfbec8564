"""Conversion between database rows and domain values."""
