"""Relates runs to the ticks of their schedulers, and warns if one may repeat a tick's work."""
