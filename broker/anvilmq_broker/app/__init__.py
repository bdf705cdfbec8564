"""The broker's settings, supervisor and process entry points."""
