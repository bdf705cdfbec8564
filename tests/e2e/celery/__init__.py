"""Celery applications on AnvilMQ. Run these tests with `make e2e-celery`."""
