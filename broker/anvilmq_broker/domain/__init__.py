"""The broker's rules as values and pure functions. Callers perform all I/O and pass in the time and
randomness.
"""
