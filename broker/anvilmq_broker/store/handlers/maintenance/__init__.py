"""Upkeep that the engine starts by itself."""
