"""Saves and removes jobs, and maintains the rows that refer to them. Handlers of every subject use
these.
"""
