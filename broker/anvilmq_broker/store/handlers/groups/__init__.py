"""Decides which job of a group can start, and applies the controls of groups."""
