"""Tests that need a PostgreSQL server. Run them with `make e2e-postgres`."""
