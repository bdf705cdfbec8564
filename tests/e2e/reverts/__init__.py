"""A revert restores the original objects, on a real API server without nodes."""
