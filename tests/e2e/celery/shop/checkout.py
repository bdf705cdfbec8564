"""Creates the database, calls the tasks as a view would, and prints their outcomes as JSON."""

import json

import django
import sentry_sdk
from celery import chord
from django.core.management import call_command
from shop.tasks import charge, price, total

if __name__ == "__main__":
    django.setup()
    call_command("migrate", verbosity=0)
    from django_celery_beat.models import IntervalSchedule, PeriodicTask
    from django_celery_results.models import TaskResult

    interval = IntervalSchedule.objects.create(every=1, period="seconds")
    PeriodicTask.objects.create(
        name="from database", task="shop.tasks.remind", interval=interval, args='["database"]'
    )
    with sentry_sdk.start_span(name="checkout") as span:
        order, payment = chord(price.s(cents) for cents in (100, 250))(total.s()), charge.delay()
    print("sent", flush=True)
    outcomes = {
        "total": order.get(timeout=300, interval=0.1),
        "error": repr(payment.get(timeout=300, interval=0.1, propagate=False)),
        "stored": sorted(TaskResult.objects.values_list("task_name", "status")),
        "trace": span.trace_id,
    }
    print(json.dumps(outcomes))
