"""Reads the options and the answer of `schedule run`."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from anvilmq.admin import Admin
from anvilmq.errors import CallError, PermissionDenied
from anvilmq_cli.calls import consent, template_parameters
from anvilmq_cli.context import Cli
from anvilmq_cli.exits import UsageError
from anvilmq_proto.v1.scheduler_service_pb2 import (
    GetSchedulerRequest,
    TriggerSchedulerRequest,
    TriggerSchedulerResponse,
)

_FLAG_OF_FIELD: Final = {"data_json": "--data", "parameters_json": "--param"}


async def parameters_json(cli: Cli, admin: Admin, name: str, pairs: list[str]) -> str:
    """Return the values of --param as JSON, with the types that the template declares."""
    spec = (await admin.get_scheduler(GetSchedulerRequest(name=name))).scheduler.spec
    if not spec.HasField("flow"):
        raise UsageError("--param", f"{name} runs a single job, so use --data instead")
    return await template_parameters.for_run(cli, admin, spec.flow.template, pairs, None)


async def ask_and_start(
    cli: Cli, admin: Admin, request: TriggerSchedulerRequest
) -> TriggerSchedulerResponse:
    """Start a scheduler's run, after asking a terminal if it may repeat work."""
    try:
        stored = await admin.get_scheduler(GetSchedulerRequest(name=request.name))
        time_zone = stored.scheduler.spec.schedule.time_zone or "UTC"
    except PermissionDenied:
        time_zone = None  # A token can be allowed to run a scheduler, but not to read it.
    return await consent.start_run(cli.terminal, admin, admin.trigger_scheduler, request, time_zone)


@contextmanager
def errors_named_by_flag() -> Iterator[None]:
    """Report the broker's errors about inputs under their options instead of the request fields."""
    try:
        yield
    except CallError as error:
        for field, flag in _FLAG_OF_FIELD.items():
            if field in error.fields:
                error.fields = {flag: error.fields[field].removeprefix(f"{field}: ")}
        raise
