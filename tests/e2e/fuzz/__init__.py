"""Fuzz tests for the gRPC API."""
