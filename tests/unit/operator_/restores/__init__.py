"""Requested restores, and the detection of lost data."""
