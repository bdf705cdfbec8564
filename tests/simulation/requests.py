"""Builds a random request for each unary RPC. A builder returns None without a target."""

from anvilmq_broker.domain.messages.schedulers import ListSchedulers
from anvilmq_broker.domain.state import State
from tests.simulation.specs import GROUPS, KEYS, QUEUES, TEMPLATES, VALUES

UNFINISHED = (State.WAITING, State.DELAYED, State.ACTIVE, State.WAITING_CHILDREN)
UNSUCCESSFUL = (State.FAILED, State.CANCELLED)
OWNER = {"kind": "FlowTemplate", "namespace": "shop", "name": "inner", "uid": "1"}

WEIGHTS = {"ClaimJobs": 45, "AddJob": 14, "AddFlow": 16, "RetryJobs": 9, "GetJob": 10}
WEIGHTS |= dict.fromkeys(
    ("RunFlowTemplate", "UpsertFlowTemplate", "UpsertScheduler", "TriggerScheduler"), 4
)
WEIGHTS |= dict.fromkeys(
    ("CancelJob", "CancelFlow", "RetryJob", "RetryFlow", "DecideApproval", "UpdateQueue"), 5
)
WEIGHTS |= dict.fromkeys(("GetScheduler", "SetSchedulerSuspended", "RepairScheduler"), 3)
"""How much more often than the others an RPC is called."""


def builders(specs, world):
    """Return the builder of each RPC, by name."""
    pick, flip = specs.pick, specs.flip

    def job(*states, **fields):
        jobs = [job for job in world.jobs.values() if not states or job.state in states]
        return {"job_id": pick(*jobs).id, **fields} if jobs else None

    def flow(**fields):
        jobs = [job for job in world.jobs.values() if job.flow]
        return {"flow_id": pick(*jobs).flow_id, **fields} if jobs else None

    def scheduler():
        name = pick(*KEYS)
        stored = [
            record.name
            for record in world.store.query(ListSchedulers(), specs.clock.wall_ms()).schedulers
        ]
        return stored[0] if stored and name not in stored else name

    def done_steps():
        # Only a completed step that was marked as done has a message.
        attempted = f"SELECT id FROM jobs WHERE starts > 0 AND (state > {State.COMPLETED:d} OR finish_message <> '')"
        numbers = {number for (number,) in world.select(attempted)}
        jobs = [job for job in world.jobs.values() if job.parent and job.number in numbers]
        if not jobs:
            return None
        first = pick(*jobs)
        others = [job.id for job in jobs if job.flow == first.flow and job != first and flip(0.5)]
        result = "" if others else pick("", "[1, 2]")
        return {
            "flow_id": first.flow_id,
            "done_steps": [first.id, *others],
            "done_result_json": result,
        }

    def approval(**fields):
        jobs = [
            job for job in world.jobs.values() if job.key == "approve" and job.state in UNFINISHED
        ]
        return {"job_id": pick(*jobs).id, **fields} if jobs else None

    def lease(**fields):
        return pick(*world.leases) | fields if world.leases else None

    def queue(**fields):
        return {"queue": specs.queue(), **fields}

    def group(**fields):
        return queue(group_id=pick(*GROUPS), **fields)

    def receipt():
        stored = world.select(
            "SELECT q.name, key FROM receipts JOIN queues AS q ON q.id = queue_id ORDER BY 1, 2"
        )
        name, key = pick(*stored) if stored else (specs.queue(), pick(*KEYS))
        return {"queue": name, "name": "job", "idempotency_key": key}

    def bulk(*states, **fields):
        name = pick("", *QUEUES)
        return {
            "filter": {"queue": name, "states": states},
            "all_queues": not name,
            "limit": pick(2, 20),
            **fields,
        }

    def flags(*names):
        return {name: flip() for name in names}

    return {
        "AddJob": lambda: {"job": specs.single_job()},
        "AddJobBulk": lambda: {
            "jobs": [specs.single_job() for _ in range(3)],
            "atomic": pick(1, 2),
        },
        **dict.fromkeys(("WaitJob", "ListJobLogs"), job),
        "GetChildrenValues": lambda: job(
            states=pick((), UNFINISHED), skip=pick(0, 1), limit=pick(0, 1)
        ),
        "GetJob": lambda: job(*UNFINISHED),
        "ListJobs": lambda: {
            "filter": {"states": [pick(5, 6, 7)]},
            **flags("by_finish_time", "group_errors"),
        },
        "UpdateJob": lambda: job(
            **pick({"priority": 2}, {"delay_ms": pick(0, 900)}, {"lifo": True}, {"data": b"1"})
        ),
        "CancelJob": lambda: job(*UNFINISHED, **flags("cascade", "force", "handler_removed")),
        "RetryJob": lambda: job(
            State.COMPLETED, *UNSUCCESSFUL, **flags("restart", "reset_attempts", "force")
        ),
        "RedriveJob": lambda: next(
            ({"job_id": one.id} for one in world.jobs.values() if one.name == "dead"), None
        ),
        "PromoteJob": lambda: job(State.DELAYED),
        "SignalJob": lambda: job(
            *UNFINISHED, name=pick("go", "approve"), message_id=pick("", "", "m")
        ),
        "DeleteJob": lambda: job(**flags("force", "keep_for_parent")),
        "RetryJobs": lambda: bulk(
            *UNSUCCESSFUL[: pick(1, 2)],
            dry_run=flip(0.1),
            **flags("include_compensated", "include_overtaken"),
        ),
        "RedriveJobs": lambda: bulk(**flags("include_compensated", "include_overtaken")),
        "PromoteJobs": lambda: bulk(**flags("include_sleeping")),
        "CancelJobs": lambda: (
            bulk(**flags("force")) if flip(0.7) else {"filter": queue(custom_ids=KEYS[:2])}
        ),
        "DeleteJobs": lambda: bulk(pick(*State), **flags("force")),
        "AddFlow": lambda: {"root": specs.flow()},
        "AddFlowBulk": lambda: {"roots": [specs.flow(), specs.tree()]},
        "AddFlowMerge": lambda: job(*UNFINISHED, children=[specs.tree(1) | {"key": pick(*KEYS)}]),
        "GetFlow": lambda: job(**flags("from_root", "include_source")),
        "BatchGetFlows": lambda: (one := flow()) and {"flow_ids": [one["flow_id"]]},
        "ListFlows": lambda: {"template": pick("", *TEMPLATES), **flags("awaiting_approval")},
        "ListSchedulers": lambda: pick({}, {"range": flags("by_next_tick", "descending")}),
        "RetryFlow": lambda: (flip(0.4) and done_steps()) or flow(),
        "PlanRetry": lambda: (one := flow()) and {"flow": one},
        "CancelFlow": lambda: flow(**flags("force")),
        "ListApprovals": lambda: flags("include_data"),
        "DecideApproval": lambda: approval(
            **({"reject_reason": "no"} if flip() else {"approve_json": "true"})
        ),
        "UpsertFlowTemplate": lambda: {"template": specs.template(pick(*TEMPLATES))},
        "GetFlowTemplate": lambda: {"name": pick(*TEMPLATES)},
        "DeleteFlowTemplate": lambda: {"name": pick(*TEMPLATES), **flags("force")},
        "RunFlowTemplate": lambda: {
            "template": pick(*TEMPLATES),
            "parameters_json": pick(*VALUES),
            "run_key": pick("", "", "k"),
            "version": pick("", "", "", "1"),
            **pick({}, {}, {}, {"run_time_ms": 86_400_000, "time_zone": "Asia/Tokyo"}),
        },
        "UpsertScheduler": lambda: {"scheduler": specs.scheduler()},
        "GetScheduler": lambda: {"name": pick(*KEYS), "include_recent_runs": True},
        "DeleteScheduler": lambda: {"name": pick(*KEYS)},
        "SetSchedulerSuspended": lambda: {"name": pick(*KEYS), **flags("suspended")},
        "TriggerScheduler": lambda: {
            "name": pick(*KEYS),
            "tick_at_ms": pick(0, 0, specs.clock.wall_ms() - 9_000),
        },
        "ListTicks": lambda: {"name": scheduler(), "day_count": pick(0, 400)},
        "RepairScheduler": lambda: {
            "name": pick(*KEYS),
            "from_at_ms": specs.clock.wall_ms() - 9_000,
            "include": pick([], [1, 2, 3, 4, 5, 6]),
            **flags("from_start", "keep_going", "dry_run"),
        },
        "MarkTicksDone": lambda: {
            "name": scheduler(),
            "to_at_ms": specs.clock.wall_ms(),
            **flags("dry_run"),
        },
        "CancelRepair": lambda: {"name": scheduler()},
        "PreviewSchedule": lambda: {"schedule": {"every_ms": 1_000}},
        **dict.fromkeys(
            ("GetQueue", "ResetQueue", "PauseQueue", "ResumeQueue", "GetQueueMetrics"), queue
        ),
        "GetQueueDetails": lambda: {"queues": [queue()["queue"]], "metrics": [queue()]},
        **dict.fromkeys(("GetQueueDemand", "ListGroups", "ListReceipts"), queue),
        **dict.fromkeys(("UpdateQueue", "ApplyQueue"), lambda: queue(config=specs.queue_config())),
        "RateLimitFor": lambda: pick(queue, group)(duration_ms=1_500),
        "DrainQueue": lambda: queue(
            **flags("include_delayed", "include_started", "remove_parents")
        ),
        "CleanQueue": lambda: queue(
            states=[pick(5, 6, 7)], **flags("remove_parents", "keep_for_parent")
        ),
        "ObliterateQueue": lambda: (
            (one := queue(**flags("force", "remove_schedulers"))) | {"confirm": one["queue"]}
        ),
        **dict.fromkeys(
            ("GetDeduplication", "ReleaseDeduplication"),
            lambda: queue(deduplication_id=pick(*KEYS)),
        ),
        **dict.fromkeys(("GetGroup", "PauseGroup", "ResumeGroup"), group),
        "UpdateGroup": lambda: group(concurrency=pick(0, 2)),
        **dict.fromkeys(("GetReceipt", "DeleteReceipt"), receipt),
        "ReleaseReceipt": lambda: (one := job()) and receipt() | {"expected_job_id": one["job_id"]},
        **dict.fromkeys(
            ("ListQueues", "ListFlowTemplates", "ListDefinitions", "ListWorkers"), dict
        ),
        **dict.fromkeys(
            ("GetServerInfo", "GetStorageInfo", "CreateBackup", "CompactStorage", "ListBackups"),
            dict,
        ),
        "VerifyBackup": lambda: {"path": "nightly.db"},
        "ResumeBroker": dict,
        "SetMaintenance": lambda: {"enabled": flip(0.2)},
        "ReleaseDefinition": lambda: {"type": 2, "name": "inner", "owner": OWNER},
        "ClaimDatabase": lambda: {"broker_uid": pick(*KEYS)},
        "ListRunRecords": lambda: {"namespace": "shop"},
        "UpdateRunRecords": lambda: {
            pick("store", "remove"): [{"namespace": "shop", "name": "run", "uid": pick(*KEYS)}]
        },
        "ClaimJobs": lambda: {
            "worker": {"worker_id": pick(*KEYS), **flags("supports_patches")},
            "queues": pick(["a"], QUEUES),
            "max_jobs": 3,
        },
        "RenewLeases": lambda: {"leases": world.leases},
        "ReportProgress": lambda: lease(
            **pick({"progress_json": "1"}, {"blocked": {"reason": "LockHeld"}})
        ),
        "AppendJobLogs": lambda: lease(lines=[{"line": "text"}]),
    }
