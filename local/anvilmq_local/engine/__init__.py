"""Runs pods as containers through the Docker Engine API, which Podman also serves."""
