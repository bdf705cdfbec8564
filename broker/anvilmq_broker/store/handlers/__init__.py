"""Command handlers. Each loads rows, applies the domain rules and writes the result."""
