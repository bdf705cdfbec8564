"""Runs the examples in the documentation and checks their output."""
