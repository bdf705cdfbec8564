"""Cancels, retries, edits and deletes existing jobs on request."""
