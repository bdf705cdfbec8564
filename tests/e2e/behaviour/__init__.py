"""The previous release's documented examples run with its own clients on the current broker."""
