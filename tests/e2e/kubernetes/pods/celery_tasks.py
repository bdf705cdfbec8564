"""A Celery task that runs until the test creates /tmp/finish. Its results are stored in the pod.

python -m shop.reports call ID...      Call the task once with each ID.
python -m shop.reports results ID...   Wait for those calls, and print their results.
"""

import sys
import tempfile
import time
from pathlib import Path

from celery import Celery

DIRECTORY = Path(tempfile.gettempdir())

app = Celery("shop", broker="anvilmq://", backend=DIRECTORY.as_uri())
# An outage that outlasts the lease stops the task, and a busy machine can take longer than the
# default to replace a pod.
app.conf.broker_transport_options = {"lease": "5m"}


@app.task(name="export")
def export(name):
    with (DIRECTORY / "starts").open("a") as starts:
        print(name, file=starts)
    while not (DIRECTORY / "finish").exists():
        time.sleep(0.2)
    return f"exported {name}"


if __name__ == "__main__":
    command, *task_ids = sys.argv[1:]
    for task_id in task_ids:
        if command == "call":
            export.apply_async([task_id], task_id=task_id)
        else:
            print(app.AsyncResult(task_id).get(timeout=150))
