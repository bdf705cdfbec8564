"""Checks that released interfaces and stored data keep working. Never edit the files in baseline/."""
