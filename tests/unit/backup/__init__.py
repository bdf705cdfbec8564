"""Tests of backup, restore and compaction."""
