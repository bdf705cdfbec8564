"""Conformance tests that run against every database, both directly and through the engine."""
