"""The gRPC front end. It authenticates and validates requests, and forwards them to the engine."""
