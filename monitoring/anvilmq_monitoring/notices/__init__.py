"""Decides when a problem is news, words it, and posts it to a receiver."""
