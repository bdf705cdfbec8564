"""A directory for PYTHONPATH that simulates macOS or Windows."""
