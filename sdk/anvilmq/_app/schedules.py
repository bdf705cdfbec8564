"""Schedule methods of `Anvil`."""

from collections.abc import Collection, Mapping
from datetime import date
from typing import Any, Unpack

import msgspec

from anvilmq import schedules
from anvilmq._app import flow_plans
from anvilmq._app.connection import AppConnection
from anvilmq._app.flow_plans import Flow
from anvilmq._codec import Codec
from anvilmq._producer.entries import EncodedJob
from anvilmq._transport.routines import blocking
from anvilmq.graphs import Graph, Pipeline, Template
from anvilmq.handles import Handle
from anvilmq.jobs import Spec
from anvilmq.schedules import (
    BackfillOptions,
    BackfillRun,
    MarkOptions,
    PreviewOptions,
    Repair,
    RepairOptions,
    RepairPlan,
    ScheduleOptions,
    SchedulePreview,
    Scheduler,
    Tick,
    TickOptions,
)
from anvilmq_common import references
from anvilmq_proto.v1 import types_pb2


class ScheduleCalls(AppConnection):
    codec: Codec | None

    async def schedule(
        self, name: str, spec: Flow | Template | str, **options: Unpack[ScheduleOptions]
    ) -> Scheduler:
        """Create or update a scheduler, which adds a job or a flow on a recurring schedule.

        Repeating the call with the same arguments changes nothing, so you can call it on every
        startup. A new cron expression, time zone or interval takes effect from the current time.

        Args:
            name: The scheduler name, 1 to 128 characters from `A-Z a-z 0-9 _ . : -`.
            spec: The job or flow to add, or a stored template, such as
                `Template("billing", {"day": run_date})`. A template can also be given by its name.
                A job cannot set `idempotency_key`, `run_at` or `expires_at`. A flow is stored as
                the template `schedule:NAME`.
            **options: The schedule and its policies, such as `cron="0 2 * * *"`. See
                `ScheduleOptions`.

        Returns:
            The stored scheduler.

        Raises:
            ScheduleInvalid: The schedule is malformed or never fires.
            TimeZoneUnknown: The time zone does not exist.
            OwnedByCrd: A Kubernetes resource manages this scheduler.
            InvalidArgument: The broker rejected the name or the job.
            PermissionDenied: The token is not authorized for this call.
            Unavailable: The broker could not be reached in time.
            TypeError: An option is unknown or has the wrong type.
            ValueError: An option has an invalid value.
        """
        if isinstance(spec, Template):
            if options.get("parameters") is not None:
                raise TypeError("pass the parameters to Template(...), and omit `parameters`")
            options = {**options, "parameters": spec.params}
            spec = spec.name
        if isinstance(spec, Graph | Pipeline):
            # The scheduler is checked with a plain job in the flow's queue, because a step has more
            # options.
            queue = next((step.wire.queue for step in flow_plans.plan(spec).specs), "")
            job = types_pb2.JobSpec(queue=queue, name=spec.name)
            plain = Spec(
                self._ref_of(types_pb2.Job(queue=queue or "default", name=spec.name, jobless=True)),
                EncodedJob(job.SerializeToString(), b""),
                0,
            )
            return await self.client.run(
                schedules.upsert, name, plain, options, flow_plans.to_root(spec)
            )
        root = flow_plans.to_root(spec) if isinstance(spec, Spec) and spec.children else None
        if isinstance(spec, Spec) and root is None:
            spec = _without_references(spec)
        return await self.client.run(schedules.upsert, name, spec, options, root)

    schedule_sync = blocking(schedule)

    async def unschedule(self, name: str) -> bool:
        """Delete a scheduler. Jobs that it already added are not affected.

        Args:
            name: The scheduler name.

        Returns:
            Whether the scheduler existed. This can be false if a response was lost and the request
            was retried.

        Raises:
            OwnedByCrd: A Kubernetes resource manages this scheduler.
        """
        return await self.client.run(schedules.delete, name)

    unschedule_sync = blocking(unschedule)

    async def suspend_schedule(self, name: str) -> Scheduler:
        """Stop a scheduler from adding runs until `resume_schedule`. Started runs continue.

        Args:
            name: The scheduler name.

        Returns:
            The scheduler.

        Raises:
            SchedulerNotFound: The scheduler does not exist.
            OwnedByCrd: A Kubernetes resource manages this scheduler.
        """
        return await self.client.run(schedules.set_suspended, name, True)

    suspend_schedule_sync = blocking(suspend_schedule)

    async def resume_schedule(self, name: str) -> Scheduler:
        """Let a suspended scheduler add runs again, starting with its next tick.

        Args:
            name: The scheduler name.

        Returns:
            The scheduler.

        Raises:
            SchedulerNotFound: The scheduler does not exist.
            OwnedByCrd: A Kubernetes resource manages this scheduler.
        """
        return await self.client.run(schedules.set_suspended, name, False)

    resume_schedule_sync = blocking(resume_schedule)

    async def prune_schedules(self, *, prefix: str, keep: Collection[str]) -> list[str]:
        """Delete the schedulers that the application no longer declares, such as renamed ones.

        Schedulers that a Kubernetes resource manages are never deleted.

        Args:
            prefix: Consider only names that start with this prefix, so that other applications keep
                their schedulers.
            keep: The names to keep.

        Returns:
            The names of the deleted schedulers.
        """
        return await self.client.run(schedules.prune, prefix, keep)

    prune_schedules_sync = blocking(prune_schedules)

    async def schedules(self, *, prefix: str = "", queue: str = "") -> list[Scheduler]:
        """List schedulers.

        Args:
            prefix: Include only names that start with this prefix.
            queue: Include only schedulers that add jobs to this queue.

        Returns:
            The matching schedulers, sorted by name.
        """
        return await self.client.run(schedules.list_all, prefix, queue)

    schedules_sync = blocking(schedules)

    async def trigger(
        self,
        name: str,
        *,
        payload: Any = msgspec.UNSET,
        parameters: Mapping[str, Any] | None = None,
        run_key: str | None = None,
    ) -> Handle[Any]:
        """Run a scheduler once now, without changing its schedule.

        This works even if the scheduler is suspended or past its end time.

        Args:
            name: The scheduler name.
            payload: If the scheduler adds a single job, a JSON payload to use in this run.
            parameters: If it runs a template, the parameters to replace in this run.
            run_key: An idempotency key of up to 120 bytes. Reusing it within 24 hours returns the
                existing run.

        Returns:
            A handle to the job, or to the root job if the scheduler starts a flow.

        Raises:
            SchedulerNotFound: The scheduler does not exist.
            InvalidArgument: The scheduler takes no such payload or parameters.
        """
        if payload is not msgspec.UNSET and self.codec is not None:
            raise TypeError("a trigger's payload cannot use the app's codec. Add the job instead.")
        job, existing = await self.client.run(schedules.trigger, name, run_key, payload, parameters)
        return Handle(self._ref_of(job), job.job_id, existing=existing)

    trigger_sync = blocking(trigger)

    async def backfill(
        self, name: str, start: date, end: date | None = None, **options: Unpack[BackfillOptions]
    ) -> list[BackfillRun]:
        """Run a scheduler for each scheduled time in a past range, and wait for the runs.

        Runs start oldest first, with their original `tick_at` and `$(run.date)`. A failed run does
        not stop the others. Cancelling the call stops new runs from starting, and repeating it
        within 24 hours resumes the backfill.

        Args:
            name: The scheduler name.
            start: The start of the range. A date or a naive datetime is in the schedule's time
                zone.
            end: The end of the range, which is excluded. Defaults to now.
            **options: How to run the backfill, such as `parallel=2`. See `BackfillOptions`.

        Returns:
            The runs and their final states, oldest first.

        Raises:
            SchedulerNotFound: The scheduler does not exist.
            ValueError: An option is invalid, or the range has more than 10,000 runs.
        """
        return await self.client.run(schedules.backfill, name, start, end, options)

    backfill_sync = blocking(backfill)

    async def ticks(
        self,
        name: str,
        start: date | None = None,
        end: date | None = None,
        **options: Unpack[TickOptions],
    ) -> list[Tick]:
        """Return the history of a scheduler: what became of each scheduled time.

        The history outlives the runs, and includes their retries and backfills. Nothing is known
        about a time that is not listed.

        Args:
            name: The scheduler name.
            start: The start of the range. A date or a naive datetime is in the schedule's time
                zone.
            end: The end of the range, which is excluded.
            **options: Which ticks to list, such as `outcomes=["failed"]`. See `TickOptions`.

        Returns:
            The ticks, newest first.

        Raises:
            SchedulerNotFound: The scheduler does not exist.
            ValueError: The range or an option is invalid.
        """
        return await self.client.run(schedules.ticks, name, start, end, options)

    ticks_sync = blocking(ticks)

    async def repair(
        self, name: str, start: date, end: date | None = None, **options: Unpack[RepairOptions]
    ) -> RepairPlan:
        """Have the broker run a scheduler's failed ticks again, oldest first and one at a time.

        The call returns at once, and `Scheduler.repair` shows the progress. A tick that is done is
        never run. The repair stops at its first failure. Repeating the call while it runs returns
        the same repair.

        Args:
            name: The scheduler name.
            start: The start of the range. A date or a naive datetime is in the schedule's time
                zone.
            end: The end of the range, which is excluded. Defaults to now.
            **options: What to run, such as `include=["missed"]`. See `RepairOptions`.

        Returns:
            What the repair does with each tick.

        Raises:
            SchedulerNotFound: The scheduler does not exist.
            RepairRunning: A different repair is running.
            ValueError: The range or an option is invalid, or the range has more than 10,000 ticks
                to repair.
        """
        return await self.client.run(schedules.repair, name, start, end, options)

    repair_sync = blocking(repair)

    async def cancel_repair(self, name: str) -> Repair | None:
        """Cancel a scheduler's repair. A run that has started can finish.

        Under "forbid" and "replace", a run that has not started is cancelled at the next tick.
        This call also dismisses a repair that has stopped, so that it is no longer reported as a
        problem.

        Args:
            name: The scheduler name.

        Returns:
            The repair, or None if the scheduler has never had one.

        Raises:
            SchedulerNotFound: The scheduler does not exist.
        """
        return await self.client.run(schedules.cancel_repair, name)

    cancel_repair_sync = blocking(cancel_repair)

    async def mark_ticks_done(
        self, name: str, start: date, end: date, **options: Unpack[MarkOptions]
    ) -> int:
        """Mark a scheduler's ticks as done, so that no repair or retry by filter runs them.

        Completed and unfinished ticks are unchanged. A backfill can still run a marked tick.

        Args:
            name: The scheduler name.
            start: The start of the range. A date or a naive datetime is in the schedule's time
                zone.
            end: The end of the range, which is excluded.
            **options: Options such as `note="invoiced by hand"`. See `MarkOptions`.

        Returns:
            The number of ticks that were marked.

        Raises:
            SchedulerNotFound: The scheduler does not exist.
            ValueError: The range is invalid, or has more than 20,000 records.
        """
        return await self.client.run(schedules.mark_ticks_done, name, start, end, options)

    mark_ticks_done_sync = blocking(mark_ticks_done)

    async def preview(self, **options: Unpack[PreviewOptions]) -> SchedulePreview:
        """Compute the next fire times of a schedule without storing it.

        Args:
            **options: The schedule to evaluate. See `PreviewOptions`.

        Returns:
            The fire times, a description of the schedule and any daylight saving warnings.

        Raises:
            ScheduleInvalid: The schedule is malformed or never fires.
            TimeZoneUnknown: The time zone does not exist.
        """
        return await self.client.run(schedules.preview, options)

    preview_sync = blocking(preview)


def _without_references(spec: Spec[Any]) -> Spec[Any]:
    """Reject a reference in a scheduled job's JSON payload, and resolve the escaped ones."""
    if spec.wire.content_type not in ("", "application/json"):
        return spec
    payload = spec.job.data.decode(errors="surrogateescape")
    for name in filter(references.is_valid, references.names_in(payload)):
        attribute = references.TICK_ATTRIBUTES.get(name, "tick_at")
        raise ValueError(
            f"payload: $({name}) would stay as text, because only a template can use it. "
            f"Read job.{attribute} in the handler, or write $$({name}) for the text itself."
        )
    data = references.unescape(payload).encode(errors="surrogateescape")
    return msgspec.structs.replace(spec, job=EncodedJob(spec.job.spec, data))
