"""Gets the preview of a schedule from the broker, or computes it if there is none."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anvilmq import errors
from anvilmq.rpc.connection import DEFAULT_URL
from anvilmq_cli import exits

if TYPE_CHECKING:
    from anvilmq_cli.context import Cli
    from anvilmq_proto.v1.scheduler_service_pb2 import (
        PreviewScheduleRequest,
        PreviewScheduleResponse,
    )


async def fetch(cli: Cli, request: PreviewScheduleRequest) -> PreviewScheduleResponse:
    """Return a preview. The broker comes first, because its version and time zone data decide."""
    try:
        async with cli.admin() as admin:
            return await admin.preview_schedule(request)
    except errors.Unreachable as error:
        is_chosen_broker = cli.connection.url is not None or error.address != DEFAULT_URL
        response = None if is_chosen_broker else _compute(request, cli.now_ms())
        if response is None:
            raise
        return response


def _compute(request: PreviewScheduleRequest, now_ms: int) -> PreviewScheduleResponse | None:
    """Return a preview from the broker's code, or None if the `broker` extra is not installed."""
    from anvilmq_manifests.specs import ManifestError

    try:
        from anvilmq_cli.input import cron_rules

        return cron_rules.preview(request, now_ms)
    except ModuleNotFoundError:
        return None
    except ManifestError as error:
        raise exits.UsageError("", str(error)) from None
