"""Batching and delivery of added jobs."""
