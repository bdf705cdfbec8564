"""Every kind of long job, for the tests of a planned restart with real processes and on a cluster.

Each handler posts its payload, which names a gate, to `/run/KIND` of the journal. The journal
counts the start, and responds once the test has opened that gate.
"""

from pathlib import Path

DIRECTORY = Path(__file__).parent
GATES = ("during", "after")
"""One job of each kind finishes during the outage, and another one after it."""
PYTHON_KINDS = ("async", "plain", "group", "durable", "isolated")
KINDS = (*PYTHON_KINDS, "command", "http", "celery", "node", "node-durable", "bullmq")


def worker_commands(python, anvilmq):
    """Return the command of each worker but the HTTP one. They run in `DIRECTORY`, with JOURNAL_URL
    set.
    """
    worker = [anvilmq, "worker"]
    return {
        "python": [*worker, "run", "handlers:app", "--queues=python", "--concurrency=16"],
        "command": [
            *worker,
            "exec",
            "--queues=command",
            "--concurrency=4",
            "--",
            python,
            "journal.py",
            "command",
        ],
        "celery": [*worker, "celery", "-A", "celery_tasks", "--concurrency=3"],
        "node": ["node", "workers.cjs"],
    }


def add(app, kind, gate, **options):
    """Add one job, which gets no second attempt."""
    queue, name, payload = "python" if kind in PYTHON_KINDS else kind, kind, gate
    if kind == "celery":
        name, payload = "celery_tasks.run", {"args": [gate]}
    if kind == "group":
        options["group_id"] = gate
    return app.ref(queue, name).add_sync(payload, max_attempts=1, **options)
