"""Properties that every history must have, checked against exported rows.

All databases share the same handlers, so comparing them cannot reveal a mistake in a handler. These
checks use none of the handlers' code.
"""

from collections import Counter

from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.flows import RetryFlow
from anvilmq_broker.domain.messages.jobs import DeleteJob, RetryJob
from anvilmq_broker.domain.queues.receipt import Receipt
from anvilmq_broker.domain.state import State


def jobs_by_number(export):
    jobs = [Job(**dict(zip(Job.__struct_fields__, row, strict=False))) for row in export["jobs"]]
    return {job.number: job for job in jobs}


def has_expired(job, now_ms):
    return not job.starts and 0 < job.expires_at_ms <= now_ms


def claim_order(export, queue, now_ms):
    """Return the numbers of the queue's claimable jobs, in the order in which they must start."""
    jobs = jobs_by_number(export).values()
    ready = [
        job
        for job in jobs
        if job.queue == queue and job.ready_at_ms is not None and job.ready_at_ms <= now_ms
    ]
    assert all(job.run_at_ms <= now_ms for job in ready if job.state is State.DELAYED)
    ready = [job for job in ready if not has_expired(job, now_ms)]
    return [
        job.number
        for job in sorted(ready, key=lambda job: (job.priority, job.ready_at_ms, job.ready_seq))
    ]


def check_state(export, counts):
    jobs = jobs_by_number(export)
    assert counts == Counter((job.queue, job.state) for job in jobs.values())
    tokens = [job.token for job in jobs.values() if job.state is State.ACTIVE]
    assert len(tokens) == len(set(tokens))
    for parent, child, _key, _policy, held in export["edges"]:
        assert jobs[parent].flow == jobs[child].flow
        assert not held or jobs[parent].state in (State.WAITING_CHILDREN, State.ACTIVE)


def check_commit(before, after, batch, results, max_queue_jobs):
    """Check one committed transaction. `results` begins with one Applied per command."""
    old, new = jobs_by_number(before), jobs_by_number(after)
    kinds = {
        command.action if isinstance(command, BulkBatch) else type(command) for command in batch
    }
    if not kinds & {DeleteJob, BulkAction.DELETE}:
        assert old.keys() <= new.keys(), "a job was lost"
        for applied in results[: len(batch)]:
            if isinstance(added := applied.outcome, AddedJobs):
                assert all(added.first_number + n in new for n in range(len(added.states))), (
                    "an add was lost"
                )
    ((_, next_number, _, _),) = before["engine"]
    assert all(number >= next_number for number in new.keys() - old.keys()), (
        "a job number was reused"
    )
    if not kinds & {RetryJob, RetryFlow, BulkAction.RETRY}:
        assert all(
            new.get(job.number, job).state is job.state for job in old.values() if job.terminal
        )
        was_open, is_open = (
            Counter(job.queue for job in jobs.values() if not job.terminal) for jobs in (old, new)
        )
        assert all(
            count <= max(max_queue_jobs, was_open[queue]) for queue, count in is_open.items()
        )
    if kinds == {AddJobs}:
        _check_deduplication(
            before, after, [job for number, job in new.items() if number not in old]
        )


def _check_deduplication(before, after, created):
    ((now_ms, *_),) = after["engine"]
    receipts = [Receipt(*row) for row in before["receipts"]]
    keys = [
        (one.queue, one.name, one.key) for one in receipts if not 0 < one.expires_at_ms <= now_ms
    ]
    keys += [(job.queue, job.name, job.key) for job in created if job.key]
    assert len(keys) == len(set(keys)), "a job was created for an idempotency key that was in use"
