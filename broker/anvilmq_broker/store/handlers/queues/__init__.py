"""Stores the settings of queues and applies their limits."""
