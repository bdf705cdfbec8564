"""Runs the same workflows on DBOS and on AnvilMQ."""
