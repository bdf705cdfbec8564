"""Clients for the Kubernetes API and the brokers."""
