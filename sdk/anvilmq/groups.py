"""Inspect, pause and limit the ordered groups of a queue."""

from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any, Final, TypedDict, Unpack

import msgspec

from anvilmq import durations, rate_limits
from anvilmq._codec import option_values
from anvilmq._producer.client import Client
from anvilmq._producer.protocols import App
from anvilmq._transport.routines import blocking
from anvilmq.durations import Duration
from anvilmq.rate_limits import RateLimit
from anvilmq.rpc import proto_values
from anvilmq.rpc.paging import all_pages
from anvilmq_proto.v1 import queue_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2


class GroupSettings(TypedDict, total=False):
    """The limits of one group. Setting a limit to None restores the queue's value.

    Attributes:
        concurrency: Maximum number of running jobs, up to 10,000.
        rate_limit: Maximum rate at which jobs start, such as "100/m".
    """

    concurrency: int | None
    rate_limit: RateLimit | str | None


class GroupInfo(msgspec.Struct, frozen=True):
    """A snapshot of a group, with the limits that are in effect.

    Attributes:
        head_job_id: The job that starts next, if any.
        blocked_reason: Why the group holds that job back: "delay", "group_busy", "group_paused" or
            "rate_limited".
        blocked_by_job_id: The running or failed job that blocks the group, if any.
        pending: Number of unfinished jobs that are not running.
        halted_by_job_id: The job whose failure halted the group, if any.
    """

    id: str
    head_job_id: str | None
    blocked_reason: str | None
    blocked_by_job_id: str | None
    blocked_since: datetime | None
    blocked_until: datetime | None
    pending: int
    active: int
    paused: bool
    halted_by_job_id: str | None
    concurrency: int
    rate_limit: RateLimit | None


class Group:
    """A reference to the jobs in a queue that share a `group_id`. Create one with `Queue.group`.

    Reading requires the `read` scope, and changes require `admin`. A group can be changed before it
    has any jobs.
    """

    def __init__(self, app: App, queue: str, group_id: str) -> None:
        # The API would apply `rate_limit_for` to the whole queue if the ID were empty.
        if not isinstance(group_id, str) or not group_id:
            raise ValueError(f"group_id: must be a non-empty string, got {group_id!r}")
        self._app = app
        self.queue = queue
        self.id = group_id

    def __repr__(self) -> str:
        return f"<Group {self.id!r} of queue {self.queue}>"

    async def info(self) -> GroupInfo:
        """Return the group's job counts and limits, and what is blocking it.

        Raises:
            GroupNotFound: The group has no unfinished jobs and no settings.
        """
        request = pb.GetGroupRequest(queue=self.queue, group_id=self.id)
        return _to_info((await self._app.client.call(pb.GetGroupResponse, request)).group)

    info_sync = blocking(info)

    async def update(self, **settings: Unpack[GroupSettings]) -> GroupInfo:
        """Override the queue's limits for this group. Running jobs are not interrupted.

        Args:
            **settings: The limits to change. See `GroupSettings`.

        Returns:
            The updated group.

        Raises:
            InvalidArgument: A value is out of range.
            TypeError: A setting is unknown or has the wrong type.
            ValueError: A value is malformed.
        """
        request = update_request(self.queue, self.id, settings)
        return _to_info((await self._app.client.call(pb.UpdateGroupResponse, request)).group)

    update_sync = blocking(update)

    async def pause(self) -> None:
        """Stop delivering the group's jobs.

        Running jobs can finish, and new jobs can still be added.
        """
        request = pb.PauseGroupRequest(queue=self.queue, group_id=self.id)
        await self._app.client.call(pb.PauseGroupResponse, request)

    pause_sync = blocking(pause)

    async def resume(self) -> None:
        """Resume a paused or halted group.

        To keep the order, retry the job that halted the group first.
        """
        request = pb.ResumeGroupRequest(queue=self.queue, group_id=self.id)
        await self._app.client.call(pb.ResumeGroupResponse, request)

    resume_sync = blocking(resume)

    async def rate_limit_for(self, duration: Duration) -> datetime | None:
        """Stop delivering the group's jobs for a while.

        The `work` scope is enough, so a handler can call this.

        Args:
            duration: Up to 24 hours. It replaces any earlier duration, and "0" lifts the limit.

        Returns:
            When the limit ends, or None if it was lifted.
        """
        request = pb.RateLimitForRequest(
            queue=self.queue, group_id=self.id, duration_ms=durations.parse_ms(duration)
        )
        response = await self._app.client.call(pb.RateLimitForResponse, request)
        return proto_values.to_datetime(response.until_at_ms)

    rate_limit_for_sync = blocking(rate_limit_for)


_CONVERTERS: Final[dict[str, Callable[[Any], Any]]] = {
    "concurrency": lambda value: 0 if value is None else option_values.at_least_one(value),
    "rate_limit": rate_limits.to_message,
}


def update_request(queue: str, group_id: str, settings: Mapping[str, Any]) -> pb.UpdateGroupRequest:
    """Convert group settings to protobuf. Raises TypeError or ValueError if one is invalid."""
    request = pb.UpdateGroupRequest(queue=queue, group_id=group_id)
    for name, value in settings.items():
        if name not in _CONVERTERS:
            raise TypeError(
                f"unknown group setting {name!r}. Valid settings are {', '.join(_CONVERTERS)}."
            )
        with option_values.naming(name):
            request.MergeFrom(pb.UpdateGroupRequest(**{name: _CONVERTERS[name](value)}))
    return request


async def list_groups(client: Client, queue: str, prefix: str, blocked: bool) -> list[GroupInfo]:
    """Fetch every page of matching groups."""
    request = pb.ListGroupsRequest(queue=queue, group_id_prefix=prefix, blocked_only=blocked)
    pages = all_pages(request, lambda: client.call(pb.ListGroupsResponse, request))
    return [_to_info(group) async for page in pages for group in page.groups]


def _to_info(group: pb.Group) -> GroupInfo:
    wait = (
        types_pb2.WaitInfo()
        if group.head_wait.reason == types_pb2.WAIT_REASON_NEXT
        else group.head_wait
    )
    return GroupInfo(
        id=group.group_id,
        head_job_id=group.head_job_id or None,
        blocked_reason=proto_values.enum_name(types_pb2.WaitReason, wait.reason)
        if wait.reason
        else None,
        blocked_by_job_id=wait.holder_job_id or None,
        blocked_since=proto_values.to_datetime(wait.since_at_ms),
        blocked_until=proto_values.to_datetime(wait.until_at_ms),
        pending=group.pending,
        active=group.active,
        paused=group.paused,
        halted_by_job_id=group.halted_by_job_id or None,
        concurrency=group.concurrency,
        rate_limit=rate_limits.from_message(group.rate_limit),
    )
