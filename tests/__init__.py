"""The AnvilMQ test suite."""
