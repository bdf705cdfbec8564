"""The Celery task. With `acks_late`, a redelivery would run it again."""

import journal
from celery import Celery

app = Celery("celery_tasks", broker="anvilmq://")


@app.task(acks_late=True)
def run(gate):
    journal.run("celery", gate)
