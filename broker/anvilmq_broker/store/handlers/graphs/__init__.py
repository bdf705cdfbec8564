"""Starts, skips and finishes the steps of graphs."""
