"""Reads a broker's state, and decides what is wrong with it."""
