"""Tracks workers and their leases, and assigns jobs to them."""
