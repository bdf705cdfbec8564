"""The checkpoints, signals and waits of durable handlers."""
