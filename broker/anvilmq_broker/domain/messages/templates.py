"""Messages for managing and running flow templates."""

import msgspec

from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.common import Confirmation, JobRef, Value
from anvilmq_broker.domain.messages.flows import (
    NewNode,
)
from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.domain.messages.owners import (
    LastRun,
    Owner,
)
from anvilmq_broker.domain.state import UpsertOutcome


class TemplateSpec(Value, frozen=True):
    """A template's spec. The nodes are ordered as in AddFlows and can contain placeholders."""

    nodes: list[NewNode]
    parameters: list[Parameter] = []
    description: str = ""
    pins_runs: bool = False
    version: str = ""
    concurrency: RunLimit | None = None

    @property
    def nested(self) -> set[str]:
        """The names of the templates that its own steps run."""
        return {node.step.template.name for node in self.nodes if node.step and node.step.template}

    @property
    def queues(self) -> list[str]:
        """The distinct queues of the nodes, in sorted order."""
        return sorted({node.job.queue for node in self.nodes})


class TemplateRuns(Value, frozen=True):
    """Counts of a template's unfinished runs.

    Attributes:
        unpinned: The runs that follow its edits.
        outdated: The runs that are pinned to its older revisions.
        uncounted: The runs that its current concurrency limit does not count.
        waiting: The runs that are waiting for a slot.
    """

    unpinned: int
    outdated: int
    outdated_spec_hashes: list[str]
    uncounted: int = 0
    waiting: int = 0
    oldest_waiting_job_id: str = ""


class TemplateRecord(Value, frozen=True):
    """A template as returned by queries. Lists omit the nodes but still report `node_count`."""

    name: str
    spec: TemplateSpec
    owner: Owner | None
    content_hash: str
    node_count: int
    created_at_ms: int
    updated_at_ms: int
    warnings: list[str] = []
    runs: TemplateRuns | None = None
    last_run: LastRun | None = None


class UpsertTemplate(msgspec.Struct, frozen=True, array_like=True, tag=24):
    """Create or update a template idempotently, with the same ownership rules as UpsertScheduler.

    Returns UpsertedTemplate, or rejects with TEMPLATE_INVALID, FLOW_TOO_DEEP or FLOW_TOO_LARGE.
    """

    name: str
    spec: TemplateSpec
    owner: Owner | None = None
    dry_run: bool = False
    adopt: bool = False
    allowed: list[str] | None = None


class UpsertedTemplate(msgspec.Struct, frozen=True, array_like=True, tag=121):
    """The template after an upsert."""

    template: TemplateRecord
    outcome: UpsertOutcome


class DeleteTemplate(msgspec.Struct, frozen=True, array_like=True, tag=25):
    """Delete a template and keep its flows. Set `force` to delete one that a scheduler uses.

    Returns DeletedTemplate, or rejects with TEMPLATE_IN_USE, TEMPLATE_NOT_FOUND or OWNED_BY_CRD.
    """

    name: str
    owner: Owner | None = None
    allow_missing: bool = False
    force: bool = False
    allowed: list[str] | None = None


class DeletedTemplate(msgspec.Struct, frozen=True, array_like=True, tag=122):
    """Whether a template was deleted."""

    deleted: bool


class RunTemplate(msgspec.Struct, frozen=True, array_like=True, tag=26):
    """Render a template and add the resulting flow.

    Returns RanTemplate. In addition to the errors of AddFlows, it rejects with TEMPLATE_NOT_FOUND,
    PARAMETER_INVALID or REVISION_MISMATCH.

    Attributes:
        run_key: Repeating a key with the same parameters returns the same flow, even if the
            template has changed.
        headers: Headers for every node. A node's own headers take precedence.
        dry_run: Whether to render and validate without adding the flow.
        expected_spec_hash: If set, the template's owner must have this spec hash.
        version: If set, the template must have this version, now and at each retry.
        is_reported: Whether the caller reports a failure, so that the template does not count it.
        run_time_ms: The source of `$(run.time)` and `$(run.date)`, or 0 for the current time.
        time_zone: The time zone of `$(run.date)`. It is empty for UTC.
        repeats: An earlier flow. With the same inputs, the new one counts for its tick (rule 6.15).
    """

    name: str
    parameters_json: str = ""
    run_key: str = ""
    headers: dict[str, str] | None = None
    dry_run: bool = False
    expected_spec_hash: str = ""
    allowed: list[str] | None = None
    version: str = ""
    is_reported: bool = False
    run_time_ms: int = 0
    time_zone: str = ""
    repeats: JobRef | None = None
    confirmed: Confirmation | None = None


class RanTemplate(msgspec.Struct, frozen=True, array_like=True, tag=123):
    """The flow and the hash of its template. A dry run returns `nodes` instead of `flow`."""

    flow: JobRef | None
    content_hash: str
    existing: bool = False
    nodes: list[NewNode] = []
    warnings: tuple[str, ...] = ()


class GetTemplate(msgspec.Struct, frozen=True, array_like=True, tag=65):
    """Get a template. Returns TemplateFound, or rejects with TEMPLATE_NOT_FOUND."""

    name: str
    allowed: list[str] | None = None


class TemplateFound(msgspec.Struct, frozen=True, array_like=True, tag=165):
    """The result of GetTemplate."""

    template: TemplateRecord
    queues: list[str] = []


class ListTemplates(msgspec.Struct, frozen=True, array_like=True, tag=66):
    """List templates by name, scanning at most 10,000 rows. Returns TemplatePage.

    A template is omitted if any of its nodes is in an unauthorized queue.
    """

    name_prefix: str = ""
    limit: int = 100
    after: str = ""
    allowed: list[str] | None = None


class TemplatePage(msgspec.Struct, frozen=True, array_like=True, tag=166):
    """A page of templates, without their nodes."""

    templates: list[TemplateRecord]
    next: str = ""
