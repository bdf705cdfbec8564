"""Compares local runs with the cluster."""
