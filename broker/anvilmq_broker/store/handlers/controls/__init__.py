"""Approves, edits and promotes waiting jobs, and pauses and limits groups."""
