"""Pipelines of pods at scale, under faults and with limits."""
