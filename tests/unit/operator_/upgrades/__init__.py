"""Tests of paced upgrades."""
