"""Tests that send signals to real broker, worker and operator processes."""
