"""Keeps a gateway's memory bounded under overload. DESIGN.md explains how the parts interact."""
