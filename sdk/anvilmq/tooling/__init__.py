"""Code that the SDK shares with the CLI, the dashboard and the operator. It is not part of the public API."""
