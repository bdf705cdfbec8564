"""The outbox table."""

from django.db import models


class OutboxRow(models.Model):  # type: ignore[misc]
    """A job that a relay has yet to add. `error` is set if the broker has rejected it."""

    id = models.BigAutoField(primary_key=True)
    queue = models.CharField(max_length=128)
    name = models.CharField(max_length=128)
    lane = models.CharField(max_length=64)
    job = models.BinaryField()
    error = models.TextField(default="")
    retry_at_ms = models.BigIntegerField(default=0, db_index=True)

    class Meta:
        db_table = "anvilmq_outbox"
