"""Backup, restore and compaction of the file database. See DESIGN.md."""
