"""Applies an action to the jobs that match a filter, one batch at a time."""
