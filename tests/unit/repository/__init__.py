"""Tests of the repository layout and packaging."""
