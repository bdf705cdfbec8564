"""Tests for the Python SDK."""
