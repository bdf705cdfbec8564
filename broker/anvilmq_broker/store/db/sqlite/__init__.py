"""The SQLite dialect, shared by the in-memory and file databases."""
