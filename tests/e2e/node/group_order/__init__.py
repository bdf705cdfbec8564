"""Generated histories of groups with one place, for the workers of both SDKs."""
