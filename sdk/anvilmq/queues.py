"""Inspect, configure and pause queues."""

from datetime import UTC, datetime, timedelta
from typing import Any, Unpack

import msgspec

from anvilmq import durations, errors, queue_settings
from anvilmq._codec import option_values
from anvilmq._producer.client import Client
from anvilmq._producer.protocols import App
from anvilmq._transport.routines import blocking
from anvilmq.admin import Admin
from anvilmq.bulk_actions import BulkActions
from anvilmq.deduplication import DeduplicationInfo
from anvilmq.durations import Duration
from anvilmq.groups import Group, GroupInfo, list_groups
from anvilmq.job_info import (
    ErrorGroup,
    JobConditions,
    JobInfo,
    ListOptions,
    list_error_groups,
    list_jobs,
)
from anvilmq.queue_settings import QueueSettings
from anvilmq.rpc import proto_values
from anvilmq.rpc.paging import all_pages
from anvilmq.schedules import Owner
from anvilmq_proto.v1 import queue_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2


class QueueInfo(msgspec.Struct, frozen=True):
    """A snapshot of a queue.

    Attributes:
        settings: The settings, in the form that `Queue.update` accepts. `max_completed` is omitted
            if the queue sets a retention time but no count.
        counts: Number of jobs in each state, such as "waiting". A delayed job counts as delayed
            until it starts.
        rate_limited_until: When the next job can start, if a rate limit is holding the queue back.
        oldest_waiting_age: How long the oldest ready job has been waiting.
        workers: Number of connected workers that serve the queue.
        owner: The Kubernetes resource that manages the settings, if any.
        revision: A number that increases whenever the queue is configured, paused or resumed.
    """

    name: str
    settings: QueueSettings
    counts: dict[str, int]
    paused: bool
    pause_reason: str
    rate_limited_until: datetime | None
    oldest_waiting_age: timedelta
    workers: int
    groups: int
    blocked_groups: int
    owner: Owner | None
    revision: int


class MetricPoint(msgspec.Struct, frozen=True):
    """A queue's activity during the interval that begins at `at`.

    The 95th percentiles are accurate to within 20%.

    Attributes:
        failed_attempts: The number of attempts that failed, timed out or stalled, whether or not
            they were retried.
        backlog: The number of waiting and delayed jobs at the end of the interval.
    """

    at: datetime
    added: int
    completed: int
    failed: int
    wait_p95: timedelta
    run_p95: timedelta
    failed_attempts: int = 0
    backlog: int = 0


class Queue(BulkActions):
    """A reference to a queue. Create one with `Anvil.queue`.

    Reading requires the `read` scope, and changes require `admin`. `update` and `pause` create the
    queue if necessary. If it does not exist, methods that take a job filter match nothing, and the
    others raise `QueueNotFound`.
    """

    def __init__(self, app: App, name: str) -> None:
        self._app = app
        self.name = name

    def __repr__(self) -> str:
        return f"<Queue {self.name}>"

    async def info(self) -> QueueInfo:
        """Return the queue's settings, job counts and status."""
        request = pb.GetQueueRequest(queue=self.name)
        return _to_info((await self._app.client.call(pb.GetQueueResponse, request)).queue)

    info_sync = blocking(info)

    async def jobs(self, **options: Unpack[ListOptions]) -> list[JobInfo[Any, Any]]:
        """List the queue's jobs. By default, return the 100 that were added last, newest first.

        Args:
            **options: The conditions, the limit and the order. See `ListOptions`.
        """
        return await self._app.client.run(self._jobs, options)

    jobs_sync = blocking(jobs)

    async def error_groups(self, **conditions: Unpack[JobConditions]) -> list[ErrorGroup]:
        """Group all failed and retrying jobs by their error, largest group first.

        Args:
            **conditions: Conditions that the jobs must meet. See `JobConditions`.
        """
        return await self._app.client.run(list_error_groups, self.name, conditions)

    error_groups_sync = blocking(error_groups)

    async def update(self, *, if_revision: int = 0, **settings: Unpack[QueueSettings]) -> QueueInfo:
        """Change the given settings and keep the others. Running jobs are not interrupted.

        Args:
            if_revision: Apply the change only if the queue is still at this revision.
            **settings: The settings to change. See `QueueSettings`.

        Returns:
            The updated queue.

        Raises:
            OwnedByCrd: A Kubernetes resource manages the settings.
            RevisionMismatch: The queue has changed since `if_revision`.
            InvalidArgument: A value is out of range.
            TypeError: A setting is unknown or has the wrong type.
            ValueError: A value is malformed.
        """
        config = queue_settings.to_message(settings)
        request = pb.UpdateQueueRequest(queue=self.name, config=config, if_revision=if_revision)
        return _to_info((await self._app.client.call(pb.UpdateQueueResponse, request)).queue)

    update_sync = blocking(update)

    async def reset(self) -> None:
        """Restore the default settings, including retention. A manual pause stays in effect.

        Raises:
            OwnedByCrd: A Kubernetes resource manages the settings.
        """
        await self._app.client.call(pb.ResetQueueResponse, pb.ResetQueueRequest(queue=self.name))

    reset_sync = blocking(reset)

    async def pause(self, reason: str = "") -> None:
        """Stop delivering jobs.

        Workers finish the jobs that they have received, and new jobs can still be added.

        Args:
            reason: A note to show in the queue's status, up to 1 KiB.
        """
        request = pb.PauseQueueRequest(queue=self.name, reason=reason)
        await self._app.client.call(pb.PauseQueueResponse, request)

    pause_sync = blocking(pause)

    async def resume(self) -> None:
        """Start delivering jobs again.

        Raises:
            OwnedByCrd: The queue's Kubernetes resource sets `paused: true`.
        """
        await self._app.client.call(pb.ResumeQueueResponse, pb.ResumeQueueRequest(queue=self.name))

    resume_sync = blocking(resume)

    async def rate_limit_for(self, duration: Duration) -> datetime | None:
        """Stop delivering jobs for a while, for example after an API responds with HTTP 429.

        The `work` scope is enough, so a handler can call this and then raise `Release` to requeue
        its job.

        Args:
            duration: Up to 24 hours. It replaces any earlier duration, and "0" lifts the limit.

        Returns:
            When the limit ends, or None if it was lifted.
        """
        request = pb.RateLimitForRequest(queue=self.name, duration_ms=durations.parse_ms(duration))
        response = await self._app.client.call(pb.RateLimitForResponse, request)
        return proto_values.to_datetime(response.until_at_ms)

    rate_limit_for_sync = blocking(rate_limit_for)

    async def metrics(self, *, since: Duration = "1h", step: Duration = "1m") -> list[MetricPoint]:
        """Return recent throughput and latency.

        The broker keeps 24 hours of history, and loses it when it restarts.

        Args:
            since: How far back to look.
            step: The length of each interval, in whole minutes.

        Returns:
            One point per interval, oldest first. The last interval is still in progress.
        """
        return await self._app.client.run(self._metrics, since, step)

    metrics_sync = blocking(metrics)

    def group(self, group_id: str) -> Group:
        """Return a reference to one of the queue's groups, without contacting the broker."""
        return Group(self._app, self.name, group_id)

    async def groups(self, *, prefix: str = "", blocked: bool = False) -> list[GroupInfo]:
        """Return the groups that have unfinished jobs or settings, sorted by ID.

        A queue that does not exist has no groups.

        Args:
            prefix: Only include IDs that start with this text.
            blocked: Only include groups that cannot start their next job.
        """
        return await self._app.client.run(list_groups, self.name, prefix, blocked)

    groups_sync = blocking(groups)

    async def deduplication(self, id: str) -> DeduplicationInfo | None:
        """Look up a deduplication ID.

        Args:
            id: The deduplication ID.

        Returns:
            The jobs that are using the ID, or None if there are none.
        """
        request = pb.GetDeduplicationRequest(
            queue=self.name, deduplication_id=option_values.text(id)
        )
        try:
            response = await self._app.client.call(pb.GetDeduplicationResponse, request)
        except errors.DeduplicationNotFound:
            return None
        mode = proto_values.enum_name(types_pb2.DeduplicationMode, response.mode)
        return DeduplicationInfo(
            response.job_id,
            mode,
            proto_values.to_datetime(response.expires_at_ms),
            response.pending_job_id,
        )

    deduplication_sync = blocking(deduplication)

    async def release_deduplication(self, id: str, *, job_id: str | None = None) -> bool:
        """Release a deduplication ID, so that the next add creates a job.

        A job that is waiting because of `keep_last_if_active` can then start.

        Args:
            id: The deduplication ID.
            job_id: Release the ID only if this job holds it.

        Returns:
            Whether the ID was released.
        """
        return await self._app.client.run(self._release_deduplication, id, job_id)

    release_deduplication_sync = blocking(release_deduplication)

    async def _release_deduplication(self, client: Client, id: str, job_id: str | None) -> bool:
        request = pb.ReleaseDeduplicationRequest(
            queue=self.name, deduplication_id=option_values.text(id), expected_job_id=job_id
        )
        # Send this only once. A repeat could release the ID from a newer job.
        return (await Admin(client.transport()).release_deduplication(request)).released

    async def _jobs(self, client: Client, options: ListOptions) -> list[JobInfo[Any, Any]]:
        return await list_jobs(client, self.name, options, self._app._ref_of)  # noqa: SLF001

    async def _metrics(self, client: Client, since: Duration, step: Duration) -> list[MetricPoint]:
        start_ms = max(1, client.clock.now_ms() - durations.parse_ms(since))
        request = pb.GetQueueMetricsRequest(
            queue=self.name, start_at_ms=start_ms, step_ms=option_values.positive_ms(step)
        )
        return [
            MetricPoint(
                datetime.fromtimestamp(point.at_ms / 1_000, UTC),
                point.added,
                point.completed,
                point.failed,
                timedelta(milliseconds=point.wait_p95_ms),
                timedelta(milliseconds=point.run_p95_ms),
                point.failed_attempts,
                point.backlog,
            )
            for point in (await client.call(pb.GetQueueMetricsResponse, request)).points
        ]


async def list_all(client: Client, prefix: str) -> list[QueueInfo]:
    """Fetch every page of matching queues."""
    request = pb.ListQueuesRequest(name_prefix=prefix)
    pages = all_pages(request, lambda: client.call(pb.ListQueuesResponse, request))
    return [_to_info(queue) async for page in pages for queue in page.queues]


def _to_info(queue: pb.Queue) -> QueueInfo:
    return QueueInfo(
        name=queue.queue,
        settings=queue_settings.from_message(queue.config),
        counts={
            state: getattr(queue.counts, state) for state in queue.counts.DESCRIPTOR.fields_by_name
        },
        paused=queue.config.paused,
        pause_reason=queue.pause_reason,
        rate_limited_until=proto_values.to_datetime(queue.rate_limited_until_at_ms),
        oldest_waiting_age=timedelta(milliseconds=queue.oldest_waiting_age_ms),
        workers=queue.connected_workers,
        groups=queue.group_count,
        blocked_groups=queue.blocked_group_count,
        owner=Owner(queue.owner.kind, queue.owner.namespace, queue.owner.name)
        if queue.HasField("owner")
        else None,
        revision=queue.revision,
    )
