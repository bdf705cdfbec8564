"""Decides which job of a group can start, and protects the group's order."""
