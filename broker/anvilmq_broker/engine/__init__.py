"""The single-threaded loop that makes every job decision and database write. See DESIGN.md."""
