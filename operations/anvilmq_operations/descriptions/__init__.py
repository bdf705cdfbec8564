"""Descriptions of flows, runs, schedules and durable jobs for display."""
