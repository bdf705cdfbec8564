"""The commands that only the kubectl plugin has."""
