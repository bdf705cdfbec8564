"""The questions that precede a risky action, and the limits that a confirmation sets."""
