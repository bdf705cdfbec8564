"""Tests for the operator, using a fake Kubernetes API server."""
