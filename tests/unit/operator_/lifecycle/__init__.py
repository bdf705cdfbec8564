"""Races and failures that decide whether the operator starts, repeats or removes work."""
