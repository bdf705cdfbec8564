"""Create the outbox table."""

from django.db import migrations, models


class Migration(migrations.Migration):  # type: ignore[misc]
    initial = True
    operations = (
        migrations.CreateModel(
            name="OutboxRow",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("queue", models.CharField(max_length=128)),
                ("name", models.CharField(max_length=128)),
                ("lane", models.CharField(max_length=64)),
                ("job", models.BinaryField()),
                ("error", models.TextField(default="")),
                ("retry_at_ms", models.BigIntegerField(db_index=True, default=0)),
            ],
            options={"db_table": "anvilmq_outbox"},
        ),
    )
