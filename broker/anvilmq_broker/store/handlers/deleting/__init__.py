"""Deletes jobs, and keeps what the event log still needs from them."""
