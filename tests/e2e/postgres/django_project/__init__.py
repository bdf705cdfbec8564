"""A Django project for the integration tests."""
