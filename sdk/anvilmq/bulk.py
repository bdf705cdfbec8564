"""Splits a bulk add into batches and collects the results."""

from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from functools import partial
from typing import Any

from anvilmq import errors
from anvilmq._jobs.specs import Spec, enqueuing, not_a_spec_error
from anvilmq._producer.bulks import BATCH_BYTES, BATCH_JOBS, Lane
from anvilmq._producer.client import Client
from anvilmq._producer.enqueue import EnqueueMiddleware
from anvilmq._producer.entries import Added, BatchResponse, EncodedJob, read_outcomes
from anvilmq._transport.routines import Routine
from anvilmq.handles import Handle

Progress = Callable[[int, int | None], object]
"""A callback that receives the number of jobs processed and the total, which is None if unknown."""


class BulkResult[R]:
    """The results of a bulk add, in input order.

    Indexing or iterating returns a `Handle` for each added job. The result in a `BulkRejected` or
    `BulkStopped` error can also contain rejected jobs, for which they raise the job's error.
    """

    def __init__(self) -> None:
        self._refs: list[Any] = []
        self._outcomes: list[Added | Exception] = []

    def __repr__(self) -> str:
        return f"<bulk of {len(self)} jobs, {len(self.errors)} rejected>"

    def __len__(self) -> int:
        return len(self._outcomes)

    def __getitem__(self, index: int) -> Handle[R]:
        outcome = self._outcomes[index]
        if isinstance(outcome, Exception):
            raise outcome
        handle: Handle[R] = self._refs[index]._handle_for(outcome)  # noqa: SLF001
        return handle

    def __iter__(self) -> Iterator[Handle[R]]:
        return (self[index] for index in range(len(self)))

    @property
    def errors(self) -> dict[int, errors.CallError]:
        """The errors of rejected jobs, by input index."""
        indexed = enumerate(self._outcomes)
        return {
            index: outcome for index, outcome in indexed if isinstance(outcome, errors.CallError)
        }

    @property
    def ids(self) -> list[str]:
        """The job IDs, with an empty string for each rejected job."""
        return _ids_of(self._outcomes)

    @property
    def existing(self) -> int:
        """The number of items that matched an existing job instead of adding a new one."""
        return sum(
            not isinstance(outcome, (str, Exception)) and outcome.existing
            for outcome in self._outcomes
        )

    def raise_for_errors(self) -> None:
        """Check that every job was accepted.

        Raises:
            CallError: The error of the first rejected job.
        """
        for outcome in self._outcomes:
            if isinstance(outcome, Exception):
                raise outcome

    def _extend(self, batch: list[Spec[Any]], outcomes: list[Added | Exception]) -> None:
        self._refs += [spec.ref for spec in batch]
        self._outcomes.extend(outcomes)


def steps[R](
    client: Client,
    specs: Iterable[Spec[R]],
    *,
    atomic: bool,
    timeout_s: float,
    on_progress: Progress | None,
    middleware: Sequence[EnqueueMiddleware] = (),
    has_own_timeout: bool = False,
) -> Routine[BulkResult[R]]:
    """Send batches, yielding each pending response for `drive` or `drive_sync` to wait on."""
    result: BulkResult[R] = BulkResult()
    total = len(specs) if isinstance(specs, Sized) else None
    lane = client.lanes.take()
    for batch in batches(specs, atomic=atomic):
        try:
            with enqueuing(middleware, "add_bulk", batch) as (call, prepared):
                jobs = [spec.job for spec in prepared]
                response = yield client.run(
                    partial(_send, atomic=atomic),
                    lane,
                    jobs,
                    timeout_s,
                    has_own_timeout=has_own_timeout,
                )
                outcomes = read_outcomes(len(batch), response)
                result._extend(batch, outcomes)  # noqa: SLF001
                call.job_ids = _ids_of(outcomes) if middleware else ()
        except errors.CallError as error:
            if atomic:
                raise
            raise errors.BulkStopped(error, result) from error
        if on_progress is not None:
            on_progress(len(result), total)
    # After an error, the producer ID is not reused, because its last batch may still be in flight.
    client.lanes.release(lane)
    if rejected := result.errors:
        raise errors.BulkRejected(result) from rejected[min(rejected)]
    return result


def batches[R](specs: Iterable[Spec[R]], *, atomic: bool) -> Iterator[list[Spec[R]]]:
    """Split specs into batches. Raise ValueError if an atomic add needs more than one."""
    batch: list[Spec[R]] = []
    size = 0
    for spec in specs:
        if not isinstance(spec, Spec):
            raise not_a_spec_error(spec, "each add_bulk item must be a Spec")
        spec.require_single("add_bulk")
        if batch and (len(batch) == BATCH_JOBS or size + spec.size > BATCH_BYTES):
            if atomic:
                raise ValueError(
                    f"an atomic bulk add can contain at most {BATCH_JOBS} jobs and {BATCH_BYTES} bytes"
                )
            yield batch
            batch, size = [], 0
        batch.append(spec)
        size += spec.size
    if batch:
        yield batch


async def _send(
    client: Client, lane: Lane, jobs: list[EncodedJob], timeout_s: float, *, atomic: bool
) -> BatchResponse:
    await client.require(client.unconfirmed({job.spec for job in jobs}), timeout_s)
    return await client.lanes.send(lane, jobs, timeout_s, atomic=atomic)


def _ids_of(outcomes: Iterable[Added | Exception]) -> list[str]:
    return ["" if isinstance(outcome, Exception) else _id_of(outcome) for outcome in outcomes]


def _id_of(outcome: Added) -> str:
    return outcome if isinstance(outcome, str) else outcome.job_id
