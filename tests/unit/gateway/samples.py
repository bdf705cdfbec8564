"""Sample messages and records for gateway tests."""

from typing import Any

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.attempts import Delivery
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import JobRecord
from anvilmq_broker.domain.messages.owners import Owner
from anvilmq_broker.domain.messages.receipts import ReceiptRecord
from anvilmq_broker.domain.messages.schedulers import SchedulerRecord, SchedulerSpec
from anvilmq_proto.v1 import scheduler_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2
from tests.support.clock import START_MS
from tests.support.rng import SeededRandom

# The first job that is added to a new engine gets this ID, and the first lease gets this token.
JOB_ID = ids.encode(START_MS, 1)
JOB_REF = JobRef(1, START_MS)
TOKEN = SeededRandom().token()
OWNER = Owner("JobScheduler", "shop", "nightly", "u-1", 3, "sha256:9", "anvilmq/anvilmq", True)
OWNER_MESSAGE = types_pb2.Owner(
    kind="JobScheduler",
    namespace="shop",
    name="nightly",
    uid="u-1",
    generation=3,
    spec_hash="sha256:9",
    manager="anvilmq/anvilmq",
    retain=True,
)


def upsert(
    schedule: dict[str, Any], *, name="nightly", owner=None, **fields: Any
) -> pb.UpsertSchedulerRequest:
    """Build an UpsertScheduler request. Additional keyword arguments are fields of the spec."""
    values: dict[str, Any] = {"schedule": pb.Schedule(**schedule), **fields}
    if "flow" not in values:
        values.setdefault("job", spec())
    return pb.UpsertSchedulerRequest(
        scheduler=pb.Scheduler(name=name, owner=owner, spec=pb.SchedulerSpec(**values))
    )


def spec(**fields: Any) -> types_pb2.JobSpec:
    return types_pb2.JobSpec(**{"queue": "q", "name": "n", **fields})


def record(**fields: Any) -> JobRecord:
    values: dict[str, Any] = {
        "number": 1,
        "created_ms": START_MS,
        "queue": "q",
        "name": "n",
        "state": 1,
        "priority": 0,
        "attempt": 0,
        "starts": 0,
        "stalled": 0,
        "due_at_ms": 0,
        "started_at_ms": 0,
        "finished_at_ms": 0,
        "expires_at_ms": 0,
        "worker_id": "",
        "finish_reason": 0,
        "finish_message": "",
        "cancel_requested": False,
        "revision": 0,
    }
    return JobRecord(**{**values, **fields})


def delivery(number: int = 1, **fields: Any) -> Delivery:
    values: dict[str, Any] = {
        "number": number,
        "created_ms": START_MS,
        "token": f"token-{number}",
        "queue": "q",
        "name": "n",
        "data": b"{}",
        "content_type": "",
        "attempt": 1,
        "max_attempts": 3,
        "lease_ms": 30_000,
        "attempt_timeout_ms": 0,
        "pool": 1,
    }
    return Delivery(**{**values, **fields})


def receipt(**fields: Any) -> ReceiptRecord:
    values: dict[str, Any] = {
        "queue": "q",
        "name": "n",
        "key": "k",
        "singleton": False,
        "ref": JobRef(1, START_MS),
        "job_state": 1,
        "digest": b"\x01\x02",
        "created_at_ms": START_MS,
        "expires_at_ms": 0,
    }
    return ReceiptRecord(**{**values, **fields})


def scheduler(**fields: Any) -> SchedulerRecord:
    values: dict[str, Any] = {
        "name": "nightly",
        "spec": SchedulerSpec(
            cron="@daily", time_zone="Etc/UTC", job=NewJob("q", "n"), suspended=False
        ),
        "owner": None,
        "uid": "uid-1",
        "content_hash": "hash",
        "next_tick_at_ms": 0,
        "last_tick_at_ms": 0,
        "last_run": None,
        "last_state": 0,
        "run_count": 0,
        "skipped_count": 0,
        "missed_count": 0,
        "problem_reason": "",
        "problem_message": "",
        "created_at_ms": START_MS,
        "updated_at_ms": START_MS + 1,
    }
    return SchedulerRecord(**{**values, **fields})


def node(*children, **fields):
    return types_pb2.FlowNode(**{"job": spec(), "children": list(children), **fields})
