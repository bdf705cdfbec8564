"""Plans, checks and applies the retries and redrives of finished jobs."""
