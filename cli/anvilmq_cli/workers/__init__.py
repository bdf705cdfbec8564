"""Commands that run workers and the outbox relay."""
