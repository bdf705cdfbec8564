"""Loads and measures the trees that jobs form."""
