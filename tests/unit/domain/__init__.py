"""Tests for the broker's pure domain rules."""
