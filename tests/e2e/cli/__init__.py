"""CLI tests that run real processes against a real broker."""
