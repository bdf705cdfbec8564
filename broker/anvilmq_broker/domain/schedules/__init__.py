"""Cron and interval schedules, and the schedulers that run them."""
