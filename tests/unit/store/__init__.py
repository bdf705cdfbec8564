"""Tests of the store's internals. The conformance suite covers its behavior."""
