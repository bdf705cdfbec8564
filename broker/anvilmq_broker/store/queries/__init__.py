"""Read-only queries over committed rows."""
