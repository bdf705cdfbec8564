"""Reconciliation: read the live state, compute a plan and apply it."""
