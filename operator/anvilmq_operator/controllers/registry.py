"""In-memory cache of resource summaries, updated by watches.

The cache can be stale. Check with the API server before concluding that a resource does not exist.
"""

import math
from collections import defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec

from anvilmq_manifests import workspaces
from anvilmq_manifests.definitions import spec_hash
from anvilmq_operator import conditions, model
from anvilmq_operator.plan import blockers, deadlines, diagnoses, view
from anvilmq_operator.plan.definitions import definition
from anvilmq_operator.plan.definitions.definition import Rejection, Stored, runs_healthy
from anvilmq_operator.plan.runs import policy, records, run
from anvilmq_operator.plan.view import BrokerState, BrokerView, TemplateView
from anvilmq_operator.reasons import NEEDS_NEWER_BROKER, STALLED, Condition, Reason
from anvilmq_pods.handlers import MANAGED_POOL
from anvilmq_proto.v1 import flow_service_pb2


class ResourceSummary(msgspec.Struct, frozen=True):
    """Immutable summary of a definition or FlowRun.

    Attributes:
        synced: Whether the broker has stored the current generation, or a WorkerPool is ready.
        reason: Reason of the Ready or Succeeded condition.
        message: Message of that condition.
        schedule_fields: The status fields that change with each scheduled run, if they are set.
    """

    key: model.Key
    uid: str
    generation: int
    hash: str
    synced: bool
    reason: str
    deleting: bool
    paused: bool
    template: str
    schedule_fields: dict[str, Any]
    health_reason: str = ""
    flow_id: str = ""
    progress: str = ""
    message: str = ""
    submitted_ms: int = 0
    is_open: bool = False
    """True for a FlowRun that has not finished."""
    can_be_retried: bool = False
    version: str = ""
    """The version of its template that a FlowRun requires."""
    template_hash: str = ""
    completion_time: str = ""
    health_message: str = ""
    has_handlers: bool = False
    uses_templates: bool = False
    pins_runs: bool = False
    overdue_at_ms: int = 0
    is_overdue: bool = False
    can_exceed_deadline: bool = True
    last_run: dict[str, str] | None = None
    is_suspended: bool = False
    request_hash: str = ""
    """Identifies the work that a FlowRun asks for."""
    is_recorded: bool = False
    """Whether the broker keeps a record of the FlowRun."""
    keeps_record: bool = False
    """Whether that record outlives the FlowRun."""
    recreate_policy: str = ""
    confirmed_policy: str = ""
    """The last value of `recreate_policy` that took effect."""

    @property
    def is_stalled(self) -> bool:
        """Whether the resource cannot progress until the user edits it."""
        return self.reason in STALLED


class PollResult(msgspec.Struct, frozen=True):
    """Result of polling a flow. `summary` is None if the flow does not exist, or if the poll failed
    with `error`.
    """

    id: str
    summary: flow_service_pb2.FlowSummary | None
    error: diagnoses.Diagnosis | None = None
    blocker: str = ""
    steps: list[dict[str, Any]] | None = None
    warnings: list[str] | None = None


class DryRun(msgspec.Struct, frozen=True):
    """The last check of a resource's pods.

    Attributes:
        checked_ms: Its time on the monotonic clock.
        denial: Why the cluster refused a pod as it was written.
        warning: Why it refused a pod in which the operator had to invent a value. Real pods may
            still be accepted.
    """

    checked_ms: float = -math.inf
    denial: str = ""
    warning: str = ""


class Removal(msgspec.Struct, frozen=True):
    """A deleted resource whose definition or flow still needs to be cleaned up in the broker."""

    resource: model.Resource
    tries: int = 0


class KnownRecord(NamedTuple):
    """A summary of the broker's record of a FlowRun."""

    uid: str
    flow_id: str
    is_restored: bool = False
    is_kept: bool = False
    failure_reason: str = ""


@dataclass
class NewDatabase:
    """A database that has replaced another. `is_applied` once it has the resources' definitions."""

    id: str
    is_applied: bool = False


class Registry:
    """Cached state, indexed by resource key or by namespace."""

    def __init__(self) -> None:
        self.entries: dict[model.Key, ResourceSummary] = {}
        self.brokers: dict[str, BrokerView] = {}
        self.templates: dict[tuple[str, str], TemplateView] = {}
        self.outlines: defaultdict[str, dict[str, workspaces.Outline]] = defaultdict(dict)
        """The workspace and the nested templates of each FlowTemplate, by namespace and name."""
        self.rejected: dict[model.Key, Rejection] = {}
        self.stored: dict[model.Key, Stored | None] = {}
        """The broker's copy of each resource as a resync fetched it, or None if it has none."""
        self.in_cycles: set[model.Key] = set()
        """The schedulers that were rejected because they would wait for themselves."""
        self.sent: set[model.Key] = set()
        """The definitions that this process has sent. One is removed if its broker goes down or its
        template changes.
        """
        self.flows: dict[model.Key, PollResult] = {}
        self.run_records: dict[str, dict[str, KnownRecord | None]] = {}
        """The broker's records of FlowRuns by namespace and name, once a resync has listed them.

        None means that a FlowRun has none. A kept record is here only while its FlowRun exists.
        """
        self.claims: dict[str, str] = {}
        """The UID of the Broker that each namespace's database is known to have stored."""
        self.new_databases: dict[str, NewDatabase] = {}
        self.finished_runs: dict[model.Key, str] = {}
        """The ID of each scheduler's latest run, if it is known to have finished."""
        self.dry_runs: dict[model.Key, DryRun] = {}
        self.upsert_warnings: dict[model.Key, list[str]] = {}
        """The warnings of each FlowTemplate that only sending it to the broker can reveal."""
        self.active_cronjobs: dict[str, set[str]] = {}
        """The names of each namespace's CronJobs that are not suspended."""
        self.without_orphaned_pauses: set[str] = set()
        """The namespaces in which no deleted Queue has left its queue paused."""
        self.is_listed = False
        """Whether all resources have been listed once.

        Until then, a resource that is missing from the cache may still exist, so its copy in the
        broker is kept.
        """
        self.removals: dict[model.Key, Removal] = {}
        self.from_watch: dict[model.Key, model.Resource] = {}
        """New resources from watch events, kept until they are reconciled to save a GET request."""
        self._pool_queues: dict[model.Key, list[str]] = {}
        self._fingerprints: dict[model.Key, tuple[object, ...]] = {}

    def remember(self, resource: model.Resource) -> bool:
        """Cache a resource. Return True if it is a Broker or FlowTemplate whose state changed."""
        if resource.key.kind == model.BROKER:
            return self._remember_broker(resource)
        self.entries[resource.key] = entry_of(resource)
        if resource.key.kind == model.WORKER_POOL:
            # The managed pool never scales to zero, so a queue that it does not serve is a problem.
            is_working = not (
                resource.is_paused
                or self.entries[resource.key].is_stalled
                or resource.key.name == MANAGED_POOL
            )
            self._pool_queues[resource.key] = resource.spec["queues"] if is_working else []
        return resource.key.kind == model.FLOW_TEMPLATE and self._remember_template(resource)

    def record_event(self, resource: model.Resource) -> bool:
        """Record a watch event. Return whether it is a user's change, and not our status write."""
        key = resource.key
        if key in self.from_watch or (key.kind != model.BROKER and key not in self.entries):
            # Reuse the event's body only for new resources. For others, it may predate our last
            # status write.
            self.from_watch[key] = resource
        before, self._fingerprints[key] = self._fingerprints.get(key), resource.fingerprint
        return before != resource.fingerprint

    def forget(self, key: model.Key, uid: str = "") -> None:
        """Remove a resource from the cache. If `uid` is given, do so only if it matches."""
        entry = self.entries.get(key)
        if entry is not None and uid and entry.uid != uid:
            return
        self.entries.pop(key, None)
        self._fingerprints.pop(key, None)
        self.from_watch.pop(key, None)
        self.rejected.pop(key, None)
        self.stored.pop(key, None)
        self.sent.discard(key)
        self.in_cycles.discard(key)
        self.flows.pop(key, None)
        self.dry_runs.pop(key, None)
        self.upsert_warnings.pop(key, None)
        self.finished_runs.pop(key, None)
        self._pool_queues.pop(key, None)
        if key.kind == model.FLOW_TEMPLATE:
            self.templates.pop((key.namespace, key.name), None)
            self.outlines[key.namespace].pop(key.name, None)

    def may_be_outdated(self, key: model.Key) -> bool:
        """Return whether to send a definition to the broker again although its spec is unchanged.

        An older AnvilMQ version may have stored a template or a queue with other defaults. A
        template that the definition uses may have changed, so the broker must validate the
        definition again. Or a template has warnings from before the operator started, which may no
        longer apply.
        """
        entry = self.entries[key]
        if entry.template:
            template = self.templates.get((key.namespace, entry.template))
            if template is None or not template.hash:
                return False  # Wait until the broker has accepted the scheduler's template.
        if not entry.synced or entry.paused:
            return False  # Only an applied definition that is not paused is sent again.
        if key in self.sent:
            # The definition was already sent after the last restart of the operator or broker, and
            # after the last change to its templates.
            return False
        return key.kind != model.JOB_SCHEDULER or entry.uses_templates

    def dry_run(self, key: model.Key) -> DryRun:
        """Return the result of the last dry run of a resource's pods, or an empty result if there
        has been none.
        """
        return self.dry_runs.get(key, DryRun())

    def forget_broker(self, namespace: str) -> None:
        """Mark the namespace's Broker as missing."""
        before = self.brokers.get(namespace)
        self.brokers[namespace] = BrokerView(
            BrokerState.MISSING, missing_cause=before.missing_cause if before else ""
        )
        self.active_cronjobs.pop(namespace, None)
        self.new_databases.pop(namespace, None)
        self._forget_stored(namespace)

    def note_new_database(self, namespace: str, database_id: str) -> NewDatabase:
        """Record that a broker's database has been replaced, unless that is already known."""
        known = self.new_databases.get(namespace)
        if known is None or known.id != database_id:
            known = self.new_databases[namespace] = NewDatabase(database_id)
            self._forget_stored(namespace)
        return known

    def is_being_sent(self, entry: ResourceSummary, stored: Stored | None) -> bool:
        """Return whether the broker lacks a definition that it will get without a user's help."""
        namespace = entry.key.namespace
        if entry.deleting or entry.paused or entry.is_stalled or entry.reason in NEEDS_NEWER_BROKER:
            return False
        name = entry.key.name if entry.key.kind == model.FLOW_TEMPLATE else entry.template
        if name:
            template = self.templates.get((namespace, name))
            if template is None or not (template.hash or self.is_being_applied(namespace, name)):
                return False
        return not entry.synced or has_drifted(entry, stored)

    def _forget_stored(self, namespace: str) -> None:
        """Forget what a broker is known to have stored."""
        self.sent -= {key for key in self.sent if key.namespace == namespace}
        self.run_records.pop(namespace, None)
        self.claims.pop(namespace, None)

    def require_broker(self, namespace: str, missing_cause: str) -> bool:
        """Record why the namespace gets no default Broker, and return whether that is news."""
        before = self.brokers.get(namespace, BrokerView(BrokerState.MISSING))
        if before.state is not BrokerState.MISSING or before.missing_cause == missing_cause:
            return False
        self.brokers[namespace] = BrokerView(BrokerState.MISSING, missing_cause=missing_cause)
        return True

    def is_rejected(self, entry: ResourceSummary) -> bool:
        """Return whether the current broker version permanently rejected this generation and the
        status shows it.
        """
        rejected, broker = self.rejected.get(entry.key), self.brokers.get(entry.key.namespace)
        return (
            entry.is_stalled
            and rejected is not None
            and broker is not None
            and (rejected.uid, rejected.generation, rejected.broker_version)
            == (entry.uid, entry.generation, broker.version)
        )

    def with_hazard(self, key: model.Key, stored: Stored) -> Stored:
        """Return `stored` with `hazard` set to a problem that threatens a scheduler's next run, or
        to None.

        For other kinds, return it unchanged.
        """
        if key.kind != model.JOB_SCHEDULER or (entry := self.entries.get(key)) is None:
            return stored
        hazard = self._handler_hazard(key, entry)
        if hazard is None and stored.next_tick_ms:
            hazard = self._hold_hazard(key) or self._cronjob_hazard(key)
        return msgspec.structs.replace(stored, hazard=hazard)

    def _handler_hazard(
        self, key: model.Key, scheduler: ResourceSummary
    ) -> diagnoses.Diagnosis | None:
        """Return why a scheduler's pod or HTTP handlers cannot run, or None if nothing is known."""
        # A scheduler that runs a FlowTemplate uses that template's handlers.
        owner_key = key
        if scheduler.template:
            owner_key = model.Key(model.FLOW_TEMPLATE, key.namespace, scheduler.template)
        denial = self.dry_run(owner_key).denial
        if denial:
            # Kubernetes refused a dry run of the handlers' pods.
            return diagnoses.Diagnosis(Reason.POD_REFUSED, denial)
        # The handlers run in the operator's own WorkerPool.
        pool = self.entries.get(model.Key(model.WORKER_POOL, key.namespace, MANAGED_POOL))
        if pool is None or pool.reason != Reason.WORKER_FAILED:
            return None
        owner = self.entries.get(owner_key, scheduler)
        return blockers.no_runner(pool.message) if owner.has_handlers else None

    def _hold_hazard(self, key: model.Key) -> diagnoses.Diagnosis | None:
        """Return a warning if the broker is on hold. No tick fires then, so no run can show it."""
        broker = self.brokers.get(key.namespace)
        if broker is None or not broker.is_on_hold:
            return None
        return diagnoses.Diagnosis(Reason.RUN_BLOCKED, blockers.RESTORE_HELD)

    def _cronjob_hazard(self, key: model.Key) -> diagnoses.Diagnosis | None:
        """Return a warning if a CronJob that is not suspended has the same name as a scheduler."""
        if key.name not in self.active_cronjobs.get(key.namespace, ()):
            return None
        message = (
            f"CronJob {key.name} is active too, so the work may run twice; suspend or delete it"
        )
        return diagnoses.Diagnosis(Reason.CRON_JOB_ACTIVE, message)

    def namespaces(self) -> set[str]:
        """Return the namespaces that contain AnvilMQ resources."""
        with_broker = {
            namespace
            for namespace, broker in self.brokers.items()
            if broker.state is not BrokerState.MISSING
        }
        return with_broker | {key.namespace for key in self.entries}

    def of(self, namespace: str, *kinds: str) -> Iterator[ResourceSummary]:
        """Iterate over a namespace's entries, optionally filtered by kind."""
        return (
            entry
            for key, entry in list(self.entries.items())
            if key.namespace == namespace and (not kinds or key.kind in kinds)
        )

    def needing_newer_broker(self) -> set[str]:
        """Return the namespaces in which a resource is waiting for a newer broker."""
        return {
            key.namespace
            for key, entry in self.entries.items()
            if entry.reason in NEEDS_NEWER_BROKER
        }

    def pooled_queues(self, namespace: str) -> set[str]:
        """Return the queues for which a pool starts workers when they are needed."""
        return {
            queue
            for key, queues in self._pool_queues.items()
            if key.namespace == namespace
            for queue in queues
        }

    def wants_broker(self, namespace: str) -> bool:
        """Return whether the namespace has a definition or FlowRun that is not being deleted."""
        return any(not entry.deleting for entry in self.of(namespace))

    def dependents_of(self, namespace: str, template: str) -> list[model.Key]:
        """Return the keys of the template's schedulers, and of its unstarted FlowRuns."""
        return [
            entry.key
            for entry in self.of(namespace)
            if entry.template == template
            and not entry.deleting
            and (entry.key.kind != model.FLOW_RUN or (entry.is_open and not entry.flow_id))
        ]

    def outer_templates(self, namespace: str, template: str) -> list[model.Key]:
        """Return the keys of the templates that run this one, at any depth."""
        outlines, names, level = self.outlines[namespace], set[str](), {template}
        while level:
            callers = {
                name
                for name, one in outlines.items()
                if any(inner in level for inner, _ in one.nested)
            }
            level = callers - names
            names |= level
        return [model.Key(model.FLOW_TEMPLATE, namespace, name) for name in sorted(names)]

    def inner_templates(self, namespace: str, template: str) -> list[str]:
        """Return a template's name, and the names of those that it runs at any depth."""
        outlines = self.outlines[namespace]
        names = [template]
        # This is a breadth-first search, so the loop also visits the names that it appends.
        for name in names:
            if name in outlines:
                names += {inner for inner, _ in outlines[name].nested}.difference(names)
        return names

    def slots_of(self, namespace: str, template: str) -> set[tuple[str, str]]:
        """Return the IDs of the concurrency limits of a template and of the templates that it
        nests.

        A template's `slots` is the ID of its limit, or None if it has none. Templates that share a
        limit have equal IDs.
        """
        views = (
            self.templates.get((namespace, name))
            for name in self.inner_templates(namespace, template)
        )
        return {one.slots for one in views if one is not None and one.slots is not None}

    def find_applying_nested(self, namespace: str, template: str) -> str:
        """Return the name of a nested template of this one that is being applied, or ""."""
        _, *nested_names = self.inner_templates(namespace, template)
        return next((name for name in nested_names if self.is_being_applied(namespace, name)), "")

    def is_being_applied(self, namespace: str, template: str) -> bool:
        """Return whether a template is only waiting for the broker to accept or reject it.

        This is False if the template is missing, is already applied, or needs a fix from the user.
        """
        own = self.templates.get((namespace, template))
        _, *nested_names = self.inner_templates(namespace, template)
        if own is None:
            return False
        if not own.awaits_nested:
            return own.is_undecided
        # The broker refused this template because a nested template had not been applied yet. The
        # operator will send it again automatically, but only if every nested template is applied or
        # is still awaiting the broker's decision.
        for name in nested_names:
            nested = self.templates.get((namespace, name))
            if nested is None:
                return False
            is_applied = bool(nested.hash)
            if not is_applied and not nested.is_undecided:
                return False
        return True

    def lacks_inner_template(self, key: model.Key) -> bool:
        """Return whether this is a FlowTemplate that nests a missing template at any depth."""
        names = (
            self.inner_templates(key.namespace, key.name) if key.kind == model.FLOW_TEMPLATE else []
        )
        return any((key.namespace, name) not in self.templates for name in names)

    def _remember_broker(self, broker: model.Resource) -> bool:
        namespace = broker.key.namespace
        before = self.brokers.get(namespace)
        after = view.broker_view(broker)
        self.brokers[namespace] = after
        has_new_version = before is not None and before.version != after.version
        if after.state is not BrokerState.READY or has_new_version:
            # It may come back with the data of a backup, or may have migrated its data.
            self._forget_stored(namespace)
        return before != after

    def _remember_template(self, template: model.Resource) -> bool:
        key = (template.key.namespace, template.key.name)
        before, after = self.templates.get(key), view.template_view(template)
        self.templates[key] = after
        self.outlines[template.key.namespace][template.key.name] = workspaces.outline(template.spec)
        return before != after


def entry_of(resource: model.Resource) -> ResourceSummary:
    """Build the cache entry for a resource."""
    if resource.key.kind == model.FLOW_RUN:
        main_condition = Condition.SUCCEEDED
        template_ref = resource.spec.get("templateRef") or {}
    else:
        main_condition = Condition.READY
        flow = resource.spec.get("flow") or {}  # Only a JobScheduler can have this field.
        template_ref = flow.get("templateRef") or {}
    # A definition is a JobScheduler, FlowTemplate or Queue, of which the broker keeps a copy.
    is_definition = resource.key.kind in model.DEFINITIONS
    if is_definition:
        synced = definition.is_applied(resource)
    else:
        synced = conditions.is_true(resource.status, Condition.READY)
    overdue_at_ms = 0  # This means never.
    if not resource.spec.get("suspend"):
        overdue_at_ms = conditions.parse_ms(resource.status.get("overdueTime")) or 0
    return ResourceSummary(
        key=resource.key,
        uid=resource.uid,
        generation=resource.generation,
        hash=spec_hash(resource.key.name, resource.spec) if is_definition else "",
        synced=synced,
        reason=conditions.reason_of(resource.status, main_condition),
        deleting=resource.deleting,
        paused=resource.is_paused,
        template=template_ref.get("name", ""),
        schedule_fields={
            name: resource.status[name]
            for name in definition.SCHEDULE_FIELDS
            if name in resource.status
        },
        health_reason=conditions.reason_of(resource.status, Condition.RUNS_HEALTHY),
        last_run=dict(resource.status.get("lastRun", {})) or None,
        flow_id=run.flow_id(resource),
        progress=str(resource.status.get("progress", "")),
        message=conditions.find(resource.status, main_condition).get("message", ""),
        submitted_ms=conditions.parse_ms(resource.status.get("submitTime")) or 0,
        is_open=resource.key.kind == model.FLOW_RUN and not run.is_finished(resource),
        version=template_ref.get("version", ""),
        template_hash=resource.status.get("templateHash", ""),
        can_be_retried=run.can_be_retried(resource),
        completion_time=resource.status.get("completionTime", ""),
        health_message=conditions.find(resource.status, Condition.RUNS_HEALTHY).get("message", ""),
        has_handlers=is_definition and definition.has_handlers(resource),
        uses_templates=definition.uses_templates(resource),
        pins_runs=definition.pins_runs(resource),
        overdue_at_ms=overdue_at_ms,
        is_overdue=conditions.is_true(resource.status, Condition.OVERDUE),
        can_exceed_deadline=not (deadlines.was_exceeded(resource) or run.is_started_hook(resource)),
        is_suspended=bool(resource.spec.get("suspend")),
        request_hash=records.request_hash(resource),
        is_recorded=run.is_recorded(resource),
        keeps_record=run.keeps_record(resource),
        recreate_policy=policy.of(resource),
        confirmed_policy=run.confirmed_policy(resource),
    )


def has_drifted(entry: ResourceSummary, stored: Stored | None) -> bool:
    """Return whether an applied definition is missing from the broker, differs from the resource,
    or has yet to be claimed after a restore.
    """
    if not entry.synced:
        return False
    if stored is None or stored.is_restored:
        return True
    return (stored.uid, stored.spec_hash) != (entry.uid, entry.hash)


def needs_work(
    entry: ResourceSummary,
    stored: Stored | None,
    *,
    rejected: bool,
    undeclared: Collection[str] = (),
) -> bool:
    """Return whether a resync should reconcile this resource, given the broker's copy.

    Args:
        stored: The broker's copy, or None if it has none.
        rejected: Whether the broker has permanently rejected this generation.
        undeclared: The status fields that the CRD lacks, which therefore cannot be outdated.
    """
    if entry.deleting or entry.paused:
        return False
    if stored is not None and _has_new_runs(entry, stored, undeclared):
        return True
    if entry.synced:
        # The spec was applied, so act only if the copy is missing, differs or has a problem.
        if stored is None or has_drifted(entry, stored):
            return True
        return bool(stored.problem_reason)
    if entry.is_suspended and stored is not None and stored.is_restored:
        return True  # The restored copy needs the suspension, even if the rest is rejected.
    # The spec is not applied. Try again, unless that would only repeat a known failure.
    if rejected:
        return False
    if entry.is_stalled and stored is not None:
        return not _has_same_problem(entry, stored)
    return True


def has_new_health(entry: ResourceSummary, stored: Stored) -> bool:
    """Return whether a scheduler's RunsHealthy or Overdue condition is outdated."""
    if stored.health is None or stored.uid != entry.uid:
        return False
    health = runs_healthy(stored, stored.health)
    # A long message is truncated in the status.
    is_same = health.reason == entry.health_reason and health.message.startswith(
        entry.health_message.removesuffix("…")
    )
    return not is_same or stored.health.overdue != entry.is_overdue


def _has_new_runs(entry: ResourceSummary, stored: Stored, undeclared: Collection[str]) -> bool:
    if stored.last_run:
        return stored.last_run != entry.last_run and "lastRun" not in undeclared
    if entry.key.kind != model.JOB_SCHEDULER or stored.uid != entry.uid:
        return False
    if has_new_health(entry, stored):
        return True
    return any(
        value != entry.schedule_fields.get(name)
        for name, value in definition.schedule_fields(stored).items()
        if name not in undeclared and (value or name != "lastSuccessfulTime")
    )


def _has_same_problem(entry: ResourceSummary, stored: Stored) -> bool:
    """Return whether the broker's copy still has the problem that the status reports."""
    problem = diagnoses.from_problem(stored.problem_reason, stored.problem_message)
    same = (stored.uid, stored.spec_hash) == (entry.uid, entry.hash)
    return same and problem is not None and problem.reason == entry.reason
