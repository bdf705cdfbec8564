"""Records the engine's metrics, log events and recent activity."""
