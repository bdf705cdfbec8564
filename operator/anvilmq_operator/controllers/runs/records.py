"""Reads and maintains the broker's records of the FlowRuns that may be recreated (rule 8.8).

`Registry.run_records` mirrors each namespace's records, so a resync calls the broker only if a
FlowRun has changed. Kept records accumulate indefinitely, so they are only looked up by name.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.rpc.paging import all_pages
from anvilmq_manifests.recreate_policy import value_problem
from anvilmq_operator import conditions, model
from anvilmq_operator.clients import kube, observe
from anvilmq_operator.clients.rpc import PAGE
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.registry import KnownRecord, ResourceSummary, entry_of
from anvilmq_operator.plan.runs import policy, run
from anvilmq_operator.plan.runs import records as rules
from anvilmq_operator.plan.view import BrokerState
from anvilmq_proto.v1.system_service_pb2 import (
    ListRunRecordsRequest,
    ListRunRecordsResponse,
    RunRecord,
    UpdateRunRecordsRequest,
)

BATCH: Final = 250
"""A request can store 500 records, and each of these may need another for the archive."""
_STATES: Final = {str(reason): state for state, reason in run.TERMINAL_REASONS.items()}
_Mirror = dict[str, KnownRecord | None]


async def find(ctx: Context, resource: model.Resource) -> RunRecord | None:
    """Return a FlowRun's own record, or else that of an earlier FlowRun with the same request.

    With the policy KeepOutcome, the earlier record becomes its own. Raises AnvilError.
    """
    key = resource.key
    if key.namespace not in ctx.registry.brokers:
        return None
    names = [key.name, rules.archive_name(key.name, rules.request_hash(resource))]
    response = await _list(ctx, ListRunRecordsRequest(namespace=key.namespace, names=names))
    records = sorted(response.records, key=lambda record: names.index(record.name))
    earlier = rules.earlier_run(resource, records)
    if earlier is not None and policy.keeps_outcome(resource):
        await _take_over(ctx, resource, earlier)
    own = (record for record in records if record.uid == resource.uid)
    return earlier or next(own, None)


async def _take_over(ctx: Context, resource: model.Resource, record: RunRecord) -> None:
    """Make an earlier FlowRun's record the record of this one, in the broker and in place."""
    record.name = resource.key.name
    record.uid = resource.uid
    record.kept = True
    await _store(ctx, record.namespace, [record])
    record.taken_over_at_ms = ctx.clock.wall_ms()  # The broker has just set this too.
    await ctx.events.post(resource, "RunRestored", rules.describe_takeover(resource, record))


async def announce(ctx: Context, resource: model.Resource) -> None:
    """Store the record of a FlowRun that is about to be submitted. Raises AnvilError."""
    await _store(ctx, resource.key.namespace, [rules.before_submission(resource)])


async def apply_policy(ctx: Context, resource: model.Resource) -> str:
    """Update a FlowRun's record if its recreate policy has changed. Raises AnvilError.

    Return the policy that is now in effect.
    """
    wanted = policy.of(resource)
    confirmed = run.confirmed_policy(resource)
    if wanted == confirmed or not run.has_result(resource):
        return confirmed
    broker = await ctx.broker(resource.key.namespace)
    if (obstacle := policy.obstacle(wanted)) is not None:
        await ctx.events.post(resource, "RecreatePolicyIgnored", obstacle.message, warning=True)
        return confirmed
    if broker.state is not BrokerState.READY:
        return confirmed  # A resync queues the FlowRun when the broker is ready.
    record = _from_status(entry_of(resource), is_kept=run.keeps_record(resource))
    await _store(ctx, record.namespace, [record])
    return wanted


async def sync(ctx: Context, namespace: str) -> None:
    """Update the records of the FlowRuns that have a result, and remove those of deleted ones.

    Raises AnvilError or KubeError.
    """
    _queue_unconfirmed(ctx, namespace)
    if namespace not in ctx.registry.brokers:
        return
    known = await _load(ctx, namespace)
    await _load_kept(ctx, namespace, known)
    entries = {entry.key.name: entry for entry in ctx.registry.of(namespace, model.FLOW_RUN)}
    outdated = []
    for name, entry in entries.items():
        stored = known.get(name)
        if not _needs_record(entry, stored):
            continue
        is_kept = _must_keep(entry, stored)
        if stored != KnownRecord(entry.uid, entry.flow_id, False, is_kept, _failure_reason(entry)):
            outdated.append(_from_status(entry, is_kept=is_kept))
    for start in range(0, len(outdated), BATCH):
        await _store_valid(ctx, namespace, outdated[start : start + BATCH])
    await _remove_unclaimed(ctx, namespace, known, entries)


def _queue_unconfirmed(ctx: Context, namespace: str) -> None:
    """Queue the FlowRuns whose policy was changed while the broker could not apply it."""
    broker = ctx.registry.brokers.get(namespace)
    for entry in ctx.registry.of(namespace, model.FLOW_RUN):
        if (
            entry.recreate_policy == entry.confirmed_policy
            or entry.paused
            or not _has_result(entry)
        ):
            continue
        if broker is not None and policy.obstacle(entry.recreate_policy) is None:
            ctx.queue.add(entry.key)


def _has_result(entry: ResourceSummary) -> bool:
    return bool(entry.flow_id) or not entry.is_open


def _failure_reason(entry: ResourceSummary) -> str:
    """Return the reason of a FlowRun that has finished without a flow, or ""."""
    return "" if entry.flow_id or entry.is_open else entry.reason


def _needs_record(entry: ResourceSummary, stored: KnownRecord | None) -> bool:
    """Return whether the broker's record under a FlowRun's name must describe that FlowRun."""
    if not _has_result(entry):
        return False
    if entry.recreate_policy or (stored is not None and stored.is_kept):
        return True  # The record of a name describes its latest run, even one without a policy.
    return entry.is_recorded and bool(entry.flow_id)


def _must_keep(entry: ResourceSummary, stored: KnownRecord | None) -> bool:
    if entry.keeps_record:
        return True
    # A misspelling must not end the protection.
    is_misspelled = value_problem(entry.recreate_policy) is not None
    return is_misspelled and stored is not None and stored.is_kept


async def _remove_unclaimed(
    ctx: Context, namespace: str, known: _Mirror, entries: Mapping[str, ResourceSummary]
) -> None:
    """Remove the records that ended with their FlowRuns, and drop kept ones from the mirror."""
    unclaimed = {}
    for name, record in list(known.items()):
        if record is None or record.is_kept:
            if name not in entries:
                del known[name]
        elif not record.is_restored and (name not in entries or entries[name].uid != record.uid):
            unclaimed[name] = record.uid
    # The deletion of a namespace may be the first step of a rebuild.
    if unclaimed and await observe.namespace_is_active(ctx.kube, namespace):
        for name, uid in unclaimed.items():
            await _remove_if_deleted(ctx, model.Key(model.FLOW_RUN, namespace, name), uid)


async def _load(ctx: Context, namespace: str) -> _Mirror:
    """Return the mirror of a namespace's records. Fill a new one with those that are not kept."""
    mirrors = ctx.registry.run_records
    if namespace in mirrors:
        return mirrors[namespace]
    # Register it first, so that a restore during the listing discards it.
    known = mirrors[namespace] = {}
    request = ListRunRecordsRequest(namespace=namespace, page_size=PAGE, exclude_kept=True)
    try:
        async for page in all_pages(request, partial(_list, ctx, request)):
            for record in page.records:
                known.setdefault(record.name, _summary(record, is_restored=record.restored))
    except BaseException:
        mirrors.pop(namespace, None)
        raise
    return known


async def _load_kept(ctx: Context, namespace: str, known: _Mirror) -> None:
    """Look up the records of the FlowRuns that have a result, and are missing from the mirror."""
    names = [
        entry.key.name
        for entry in ctx.registry.of(namespace, model.FLOW_RUN)
        if _has_result(entry) and entry.key.name not in known
    ]
    for start in range(0, len(names), BATCH):
        request = ListRunRecordsRequest(namespace=namespace, names=names[start : start + BATCH])
        response = await _list(ctx, request)
        for record in response.records:
            known.setdefault(record.name, _summary(record, is_restored=record.restored))
        for name in request.names:
            known.setdefault(name, None)


def _summary(record: RunRecord, *, is_restored: bool = False) -> KnownRecord:
    return KnownRecord(record.uid, record.flow_id, is_restored, record.kept, record.failure_reason)


def _from_status(entry: ResourceSummary, *, is_kept: bool) -> RunRecord:
    record = RunRecord(
        namespace=entry.key.namespace,
        name=entry.key.name,
        uid=entry.uid,
        template=entry.template,
        spec_hash=entry.request_hash,
        flow_id=entry.flow_id,
        kept=is_kept,
        failure_reason=_failure_reason(entry),
    )
    if entry.reason in _STATES:
        record.state = _STATES[entry.reason]
    if record.state or record.failure_reason:
        record.finish_message = entry.message
        record.finished_at_ms = conditions.parse_ms(entry.completion_time) or 0
    return record


async def _store_valid(ctx: Context, namespace: str, records: Sequence[RunRecord]) -> None:
    """Store records, except for invalid ones. A user's annotation can put any text in a status."""
    try:
        await _store(ctx, namespace, records)
    except errors.InvalidArgument as error:
        if len(records) == 1:
            ctx.log.info("run_not_recorded", name=records[0].name, error=str(error))
            _remember(ctx, namespace, records)
            return
        for record in records:
            await _store_valid(ctx, namespace, [record])


async def _store(ctx: Context, namespace: str, records: Sequence[RunRecord]) -> None:
    """Store records, and archive those that they replace in the same transaction."""
    by_name = {record.name: record for record in records}
    listed = await _list(ctx, ListRunRecordsRequest(namespace=namespace, names=by_name))
    archived = [one for one in listed.records if rules.must_archive(one, by_name[one.name])]
    for record in archived:
        record.name = rules.archive_name(record.name, record.spec_hash)
    request = UpdateRunRecordsRequest(store=[*records, *archived], replace_kept=True)
    await _update(ctx, namespace, request)
    _remember(ctx, namespace, records)


def _remember(ctx: Context, namespace: str, records: Sequence[RunRecord]) -> None:
    known = ctx.registry.run_records.get(namespace, {})
    for record in records:
        known[record.name] = _summary(record)


async def _remove_if_deleted(ctx: Context, key: model.Key, uid: str) -> None:
    with kube.broker_lane():
        live = await observe.resource(ctx.kube, key)
    if live is not None and live.uid == uid:
        return
    if live is not None and run.keeps_record(live) and not run.has_result(live):
        return  # The FlowRun that replaced it has yet to read the record.
    record = RunRecord(namespace=key.namespace, name=key.name, uid=uid)
    await _update(ctx, key.namespace, UpdateRunRecordsRequest(remove=[record]))
    known = ctx.registry.run_records.get(key.namespace, {})
    mirrored = known.get(key.name)
    if mirrored is not None and mirrored.uid == uid:
        del known[key.name]


async def _list(ctx: Context, request: ListRunRecordsRequest) -> ListRunRecordsResponse:
    return await ctx.brokers.call(request.namespace, Admin.list_run_records, request)


async def _update(ctx: Context, namespace: str, request: UpdateRunRecordsRequest) -> None:
    await ctx.brokers.call(namespace, Admin.update_run_records, request)
