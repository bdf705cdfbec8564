"""Prunes expired rows, and adjusts stored times after the clock is set back."""
