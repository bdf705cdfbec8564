"""Messages about the records that keep FlowRuns from running again (rule 8.8)."""

import msgspec

from anvilmq_broker.domain.messages.common import JobRef, Value


class RunRecord(Value, frozen=True):
    """The flow and the outcome of a FlowRun.

    Attributes:
        spec_hash: The operator's hash of the template's name, the version and the parameters.
        flow: The root of the flow, or None until the template is run with `uid` as the run key.
        state: The terminal state of the flow, or 0 if it has not finished.
        is_restored: Whether it comes from a backup, and no resource has claimed it since.
        is_kept: Whether it outlives its FlowRun.
        failure_reason: The operator's reason for a FlowRun that failed without a flow.
        taken_over_at_ms: When `uid` took it over from an earlier FlowRun, or 0.
    """

    namespace: str
    name: str
    uid: str
    template: str = ""
    spec_hash: str = ""
    flow: JobRef | None = None
    state: int = 0
    finish_message: str = ""
    finished_at_ms: int = 0
    is_restored: bool = False
    is_kept: bool = False
    failure_reason: str = ""
    taken_over_at_ms: int = 0


class UpdateRunRecords(msgspec.Struct, frozen=True, array_like=True, tag=1_380):
    """Store and remove records. Returns Done.

    A kept record stays kept unless `replaces_kept` is set, which an older operator never does.
    """

    store: list[RunRecord] = []
    remove: list[RunRecord] = []
    replaces_kept: bool = False


class ListRunRecords(msgspec.Struct, frozen=True, array_like=True, tag=1_381):
    """List a namespace's records by name, or only those with `names`. Returns RunRecordPage."""

    namespace: str
    names: list[str] = []
    limit: int = 100
    after: str = ""
    excludes_kept: bool = False


class RunRecordPage(msgspec.Struct, frozen=True, array_like=True, tag=1_382):
    """A page of records."""

    records: list[RunRecord]
    next: str = ""
