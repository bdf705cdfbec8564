"""The outbox's Django app configuration."""

from django.apps import AppConfig


class OutboxConfig(AppConfig):  # type: ignore[misc]
    name = "anvilmq.contrib.django_outbox"
    label = "anvilmq"
    verbose_name = "AnvilMQ"
