"""Programs that run in worker pods. They can import only the SDK."""
