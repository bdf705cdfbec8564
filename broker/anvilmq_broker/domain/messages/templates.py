"""Every command, query and notice of the broker, with its answer; the same over a socket, in a test's log, in the model.

Commands are batch-first, atomic, fail alone, and are safe to repeat by what they carry: a receipt, a producer's
seq, a lease token, a claim id. A refusal is the value `errors.Rejection`. Instants are Unix ms, durations ms, both
below 2^53. A job is named by (number, created_ms); text ids exist only at the gateway. The file is long because
the whole vocabulary of the broker stands in this one place.

Structs are arrays on the wire: fields are only added at the end, and the link refuses a peer of another build.
"""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.common import JobRef, Value
from anvilmq_broker.domain.messages.flows import (
    NewNode,
)
from anvilmq_broker.domain.messages.owners import (
    Owner,
)


class TemplateSpec(Value, frozen=True):
    """A stored tree. nodes: as in AddFlows, with `$(…)` in texts and JSON values where the contract allows it."""

    nodes: list[NewNode]
    parameters: list[Parameter] = []
    description: str = ""


class TemplateRecord(Value, frozen=True):
    """A template as readers see it. spec: without nodes in lists. node_count: of them."""

    name: str
    spec: TemplateSpec
    owner: Owner | None
    content_hash: str
    node_count: int
    created_at_ms: int
    updated_at_ms: int


class UpsertTemplate(msgspec.Struct, frozen=True, array_like=True, tag=24):
    """Make or change a template, idempotent by content. Answer: UpsertedTemplate, or Rejection TEMPLATE_INVALID,
    FLOW_TOO_DEEP, FLOW_TOO_LARGE, and about owners as UpsertScheduler."""

    name: str
    spec: TemplateSpec
    owner: Owner | None = None
    dry_run: bool = False
    adopt: bool = False


class UpsertedTemplate(msgspec.Struct, frozen=True, array_like=True, tag=121):
    """outcome: as in UpsertedScheduler."""

    template: TemplateRecord
    outcome: int


class DeleteTemplate(msgspec.Struct, frozen=True, array_like=True, tag=25):
    """Its flows go on. force: although schedulers name it. Answer: DeletedTemplate, or Rejection TEMPLATE_IN_USE,
    TEMPLATE_NOT_FOUND (unless allow_missing), OWNED_BY_CRD."""

    name: str
    owner: Owner | None = None
    allow_missing: bool = False
    force: bool = False


class DeletedTemplate(msgspec.Struct, frozen=True, array_like=True, tag=122):
    """Whether a template was deleted."""

    deleted: bool


class RunTemplate(msgspec.Struct, frozen=True, array_like=True, tag=26):
    """Render a template and add its flow. run_key: same key and parameters, the same flow, whatever was edited since.

    headers: for every node, whose own win. expected_spec_hash: of its owner, "" = any. dry_run: render and check only.
    Answer: RanTemplate, or Rejection TEMPLATE_NOT_FOUND, PARAMETER_INVALID, REVISION_MISMATCH, IDEMPOTENCY_KEY_REUSED, and
    as AddFlows.
    """

    name: str
    parameters_json: str = ""
    run_key: str = ""
    headers: dict[str, str] | None = None
    dry_run: bool = False
    expected_spec_hash: str = ""


class RanTemplate(msgspec.Struct, frozen=True, array_like=True, tag=123):
    """content_hash: of the template that the flow was made from. flow: None, and nodes as rendered, of a dry run."""

    flow: JobRef | None
    content_hash: str
    existing: bool = False
    nodes: list[NewNode] = []


class GetTemplate(msgspec.Struct, frozen=True, array_like=True, tag=65):
    """Answer: TemplateFound or Rejection TEMPLATE_NOT_FOUND."""

    name: str


class TemplateFound(msgspec.Struct, frozen=True, array_like=True, tag=165):
    """The template."""

    template: TemplateRecord


class ListTemplates(msgspec.Struct, frozen=True, array_like=True, tag=66):
    """One keyset page of at most `limit` templates by name, after `after`, of those that begin with name_prefix.

    allowed: queue patterns of the token; a template with a node of another queue is left out. Walks at most 10 000.
    Answer: TemplatePage.
    """

    name_prefix: str = ""
    limit: int = 100
    after: str = ""
    allowed: list[str] | None = None


class TemplatePage(msgspec.Struct, frozen=True, array_like=True, tag=166):
    """Without nodes. next: `after` of the next page, "" at the end."""

    templates: list[TemplateRecord]
    next: str = ""
