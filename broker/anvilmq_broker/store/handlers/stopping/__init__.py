"""Ends jobs early, because of a cancellation or a time limit."""
