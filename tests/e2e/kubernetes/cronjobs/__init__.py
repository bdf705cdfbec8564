"""Scheduled pods beside CronJobs, and in crowded and quiet namespaces."""
