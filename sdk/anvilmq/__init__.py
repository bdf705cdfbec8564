"""The AnvilMQ client library, for adding and running jobs.

    from anvilmq import Anvil, Job

    app = Anvil()

    @app.job(queue="images", max_attempts=5)
    async def resize(job: Job, args: Resize) -> Thumb: ...

    handle = await resize.add(Resize(url))
    thumb = await handle.result(timeout="60s")

Names are imported on first use to keep `import anvilmq` fast.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from anvilmq_common import lazy_imports as _lazy_imports

if TYPE_CHECKING:
    from anvilmq._version import __version__ as __version__
    from anvilmq.app import Anvil as Anvil
    from anvilmq.approvals import Approval as Approval
    from anvilmq.approvals import Decision as Decision
    from anvilmq.bulk import BulkResult as BulkResult
    from anvilmq.context import Job as Job
    from anvilmq.context import current_job as current_job
    from anvilmq.deduplication import debounce as debounce
    from anvilmq.deduplication import keep_last_if_active as keep_last_if_active
    from anvilmq.deduplication import simple as simple
    from anvilmq.deduplication import throttle as throttle
    from anvilmq.errors import AnvilError as AnvilError
    from anvilmq.errors import BulkRejected as BulkRejected
    from anvilmq.errors import BulkStopped as BulkStopped
    from anvilmq.errors import FlowTargetTerminal as FlowTargetTerminal
    from anvilmq.errors import FlowTooDeep as FlowTooDeep
    from anvilmq.errors import FlowTooLarge as FlowTooLarge
    from anvilmq.errors import IdempotencyKeyReused as IdempotencyKeyReused
    from anvilmq.errors import JobCancelled as JobCancelled
    from anvilmq.errors import JobFailed as JobFailed
    from anvilmq.errors import JobNotFound as JobNotFound
    from anvilmq.errors import Overloaded as Overloaded
    from anvilmq.errors import OwnedByCrd as OwnedByCrd
    from anvilmq.errors import ParameterInvalid as ParameterInvalid
    from anvilmq.errors import PayloadInvalid as PayloadInvalid
    from anvilmq.errors import PayloadTooLarge as PayloadTooLarge
    from anvilmq.errors import QueueFull as QueueFull
    from anvilmq.errors import ScheduleInvalid as ScheduleInvalid
    from anvilmq.errors import StepFailed as StepFailed
    from anvilmq.errors import TemplateNotFound as TemplateNotFound
    from anvilmq.errors import Unavailable as Unavailable
    from anvilmq.errors import WaitTimeout as WaitTimeout
    from anvilmq.events import Event as Event
    from anvilmq.events import EventStream as EventStream
    from anvilmq.flows import Child as Child
    from anvilmq.flows import FlowHandle as FlowHandle
    from anvilmq.flows import FlowTree as FlowTree
    from anvilmq.flows import Merged as Merged
    from anvilmq.graphs import Graph as Graph
    from anvilmq.graphs import chain as chain
    from anvilmq.graphs import parallel as parallel
    from anvilmq.groups import Group as Group
    from anvilmq.groups import GroupInfo as GroupInfo
    from anvilmq.handles import Handle as Handle
    from anvilmq.job_info import JobInfo as JobInfo
    from anvilmq.job_logs import JobLogHandler as JobLogHandler
    from anvilmq.jobs import JobDef as JobDef
    from anvilmq.jobs import JobRef as JobRef
    from anvilmq.jobs import Spec as Spec
    from anvilmq.middleware import Middleware as Middleware
    from anvilmq.options import StepOptions as StepOptions
    from anvilmq.options import exponential as exponential
    from anvilmq.options import fixed as fixed
    from anvilmq.outcomes import AwaitChildren as AwaitChildren
    from anvilmq.outcomes import CancelRequested as CancelRequested
    from anvilmq.outcomes import Fail as Fail
    from anvilmq.outcomes import Release as Release
    from anvilmq.outcomes import Retry as Retry
    from anvilmq.queues import Queue as Queue
    from anvilmq.queues import QueueInfo as QueueInfo
    from anvilmq.rate_limits import RateLimit as RateLimit
    from anvilmq.schedules import SchedulePreview as SchedulePreview
    from anvilmq.schedules import Scheduler as Scheduler
    from anvilmq.worker import Pool as Pool
    from anvilmq.worker import Worker as Worker

_MODULES = {
    "_version": ("__version__",),
    "app": ("Anvil",),
    "approvals": ("Approval", "Decision"),
    "bulk": ("BulkResult",),
    "context": ("Job", "current_job"),
    "deduplication": ("debounce", "keep_last_if_active", "simple", "throttle"),
    "errors": (
        "AnvilError",
        "BulkRejected",
        "BulkStopped",
        "FlowTargetTerminal",
        "FlowTooDeep",
        "FlowTooLarge",
        "IdempotencyKeyReused",
        "JobCancelled",
        "JobFailed",
        "JobNotFound",
        "Overloaded",
        "OwnedByCrd",
        "ParameterInvalid",
        "PayloadInvalid",
        "PayloadTooLarge",
        "QueueFull",
        "ScheduleInvalid",
        "StepFailed",
        "TemplateNotFound",
        "Unavailable",
        "WaitTimeout",
    ),
    "events": ("Event", "EventStream"),
    "flows": ("Child", "FlowHandle", "FlowTree", "Merged"),
    "graphs": ("Graph", "chain", "parallel"),
    "handles": ("Handle",),
    "job_info": ("JobInfo",),
    "job_logs": ("JobLogHandler",),
    "jobs": ("JobDef", "JobRef", "Spec"),
    "middleware": ("Middleware",),
    "options": ("StepOptions", "exponential", "fixed"),
    "outcomes": ("AwaitChildren", "CancelRequested", "Fail", "Release", "Retry"),
    "groups": ("Group", "GroupInfo"),
    "queues": ("Queue", "QueueInfo"),
    "rate_limits": ("RateLimit",),
    "schedules": ("SchedulePreview", "Scheduler"),
    "worker": ("Pool", "Worker"),
}
_MODULE_BY_NAME = {name: module for module, names in _MODULES.items() for name in names}

__all__ = sorted(_MODULE_BY_NAME.keys() - {"__version__"})  # noqa: PLE0605

_lazy_imports.exempt_anvilmq()


def __getattr__(name: str) -> object:
    if name not in _MODULE_BY_NAME:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value: object = getattr(import_module(f"{__name__}.{_MODULE_BY_NAME[name]}"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *_MODULE_BY_NAME})
