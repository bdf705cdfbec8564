"""Handlers of the unary RPCs, with one module per gRPC service."""
