"""Tests for the broker's settings, supervisor and in-process mode."""
