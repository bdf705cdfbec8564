"""Tests of the list of problems, and of its notices."""
