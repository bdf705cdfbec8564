"""Persistence: one SQL store that runs on libSQL, SQLite and PostgreSQL. See DESIGN.md."""
