"""Extends the state machine in model.py with schedulers and templates."""

from typing import Any, Final

from hypothesis import strategies as st
from hypothesis.stateful import initialize, precondition, rule

from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.domain.messages.owners import ListDefinitions, Owner, ReleaseDefinition
from anvilmq_broker.domain.messages.schedulers import (
    DeleteScheduler,
    FireDue,
    FlowTarget,
    GetScheduler,
    ListSchedulers,
    Reanchored,
    ReanchorSchedulers,
    SchedulerSpec,
    SuspendScheduler,
    TriggerScheduler,
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.templates import (
    DeleteTemplate,
    GetTemplate,
    ListTemplates,
    RunTemplate,
    TemplateSpec,
    UpsertTemplate,
)
from anvilmq_broker.store import protocol
from tests.support import bundles
from tests.support.clock import START_MS
from tests.unit.conformance.model import POLICIES, QUEUES, StoreMachine, more, normalize

NAMES: Final = ("s1", "s1", "s2")
TIMINGS: Final = (
    {"every_ms": 1_000},
    {"every_ms": 500},
    {"every_ms": 1_000},
    {"every_ms": 1_000},
    {"every_ms": 60_000, "offset_ms": 7},
    {"every_ms": 3_600_000, "jitter_ms": 30_000},
    {"cron": "* * * * *", "jitter_ms": 90_000},
    {"cron": "*/7 * * * * *", "time_zone": "Asia/Kolkata"},
    {"cron": "30 2 * * *", "time_zone": "Europe/Berlin"},
    {"cron": "no expression"},
    {"cron": "0 0 * * *", "time_zone": "Atlantis/Gone"},
)
BOUNDS: Final[tuple[dict[str, Any], ...]] = (
    {},
    {},
    {"limit": 1},
    {"limit": 3},
    {"start_at_ms": START_MS + 5_000},
    {"end_at_ms": START_MS + 70_000_000},
)
WHEN: Final = (
    (0, 3_600_000),
    (0, START_MS),
    (1, 0),
    (2_500, 3_600_000),
    (2_500, 1_500),
    (20_000, 3_600_000),
    (20_000, 10_000),
    (3_600_000, 0),
    (3_600_000, 5_000),
)
"""Pairs of timer lateness and broker uptime, in milliseconds."""


def scheduler_spec(timing: dict[str, Any], bounds: dict[str, Any], **fields: Any) -> SchedulerSpec:
    if fields.get("flow") is not None:
        fields["job"] = None
    return SchedulerSpec(**timing, **bounds, **fields)


def template_spec(jobs: list[NewJob], policies: list[int]) -> TemplateSpec:
    parents = [-1, 0, 0, 2][: len(jobs)]
    nodes = [
        NewNode(job, parent, f"c{place}", policy)
        for place, (job, parent, policy) in enumerate(zip(jobs, parents, policies, strict=False))
    ]
    return TemplateSpec(nodes, [Parameter("n", 1, '"0"')])


template_jobs = st.builds(
    bundles.new_job,
    queue=st.sampled_from(QUEUES),
    data=st.sampled_from([b"", b'{"at":"$(run.time)","n":"$(params.n)"}', b"no json"]),
    content_type=st.sampled_from(["", "", "text/plain"]),
    delay_ms=st.sampled_from([0, 0, 50]),
    labels=st.sampled_from([None, {"l": "$(params.n)"}]),
)
flow_templates = st.builds(
    template_spec,
    st.lists(template_jobs, min_size=1, max_size=4),
    st.lists(st.integers(1, 4), min_size=4, max_size=4),
)
TARGETS: Final = (
    None,
    None,
    None,
    FlowTarget("t1"),
    FlowTarget("t2", '{"n":"$(run.date)"}'),
)


templates = st.builds(
    bundles.new_job,
    queue=st.sampled_from(QUEUES),
    data=st.sampled_from([b"", b"x"]),
    priority=st.sampled_from([0, 0, 1]),
    delay_ms=st.sampled_from([0, 0, 0, 50]),
    policy=st.sampled_from(POLICIES),
)
specs = st.builds(
    scheduler_spec,
    timing=st.sampled_from(TIMINGS),
    bounds=st.sampled_from(BOUNDS),
    job=st.one_of(templates, templates, templates, templates, st.none()),
    flow=st.sampled_from(TARGETS),
    concurrency_policy=st.integers(1, 3),
    catch_up=st.integers(1, 3),
    max_catch_up_runs=st.sampled_from([1, 3, 100]),
    starting_deadline_ms=st.sampled_from([0, 0, 0, 5_000]),
    suspended=st.sampled_from([None, None, None, True, False]),
)
owners = st.one_of(
    st.none(),
    st.none(),
    st.none(),
    st.builds(
        Owner,
        st.sampled_from(["JobScheduler", "Kind"]),
        st.just("team"),
        st.sampled_from(["r1", "r2"]),
        st.sampled_from(["u1", "u2"]),
        st.integers(0, 3),
        st.sampled_from(["", "h1", "h2"]),
        st.sampled_from(["", "m"]),
    ),
)
names = st.sampled_from(NAMES)
template_names = st.sampled_from(["t1", "t1", "t2"])


class SchedulerMachine(StoreMachine):
    def __init__(self) -> None:
        super().__init__()
        self._due: dict[str, int | None] = {}
        self._specs: list[SchedulerSpec] = []

    @initialize(first=specs, second=specs, policy=st.integers(1, 3))
    def begin(self, first: SchedulerSpec, second: SchedulerSpec, policy: int) -> None:
        """Create one scheduler that is certain to fire, and one random scheduler."""
        sure = scheduler_spec(
            TIMINGS[0], {}, job=bundles.new_job(QUEUES[0]), concurrency_policy=policy
        )
        self._specs = [sure, second, first]
        self._send(UpsertScheduler("s1", sure), True)
        self._send(UpsertScheduler("s2", first), False)

    @rule(
        name=names,
        spec=specs,
        owner=owners,
        adopt=st.booleans(),
        dry_run=st.sampled_from([False] * 4 + [True]),
    )
    def upsert(
        self, name: str, spec: SchedulerSpec, owner: Owner | None, adopt: bool, dry_run: bool
    ) -> None:
        self._specs = [spec, *self._specs[:2]]
        self._send(UpsertScheduler(name, spec, owner, dry_run, adopt), False)

    @precondition(lambda self: self._specs)
    @rule(data=st.data(), name=names, owner=owners, more=more)
    def upsert_again(self, data: st.DataObject, name: str, owner: Owner | None, more: bool) -> None:
        """Apply the same spec twice, possibly under a different owner."""
        spec = data.draw(st.sampled_from(self._specs))
        self._send(UpsertScheduler(name, spec, owner, adopt=True), True)
        self._send(UpsertScheduler(name, spec, owner, adopt=True), more)

    @rule(
        name=names,
        owner=owners,
        allow_missing=st.booleans(),
        suspended=st.booleans(),
        verb=st.integers(0, 5),
    )
    def edit(
        self, name: str, owner: Owner | None, allow_missing: bool, suspended: bool, verb: int
    ) -> None:
        if verb == 0:
            self._send(DeleteScheduler(name, owner, allow_missing), False)
        elif verb == 1 and owner is not None:
            self._send(ReleaseDefinition(name, owner), False)
        else:
            self._send(SuspendScheduler(name, suspended), False)

    @rule(
        name=template_names,
        content=flow_templates,
        owner=owners,
        dry_run=st.sampled_from([False] * 4 + [True]),
    )
    def put_template(
        self, name: str, content: TemplateSpec, owner: Owner | None, dry_run: bool
    ) -> None:
        self._send(UpsertTemplate(name, content, owner, dry_run, adopt=True), True)
        self._send(RunTemplate(name, run_key="k1"), False)

    @rule(
        name=template_names,
        parameters_json=st.sampled_from(["", '{"n":"0"}', '{"n":"1"}', "{}", '{"m":1}']),
        run_key=st.sampled_from(["", "k1", "k2"]),
        more=more,
    )
    def run_template(self, name: str, parameters_json: str, run_key: str, more: bool) -> None:
        self._send(RunTemplate(name, parameters_json, run_key, {"h": "1"}), more)

    @rule(name=template_names, owner=owners, force=st.booleans())
    def drop_template(self, name: str, owner: Owner | None, force: bool) -> None:
        if owner is not None:
            self._send(ReleaseDefinition(name, owner, 2), True)
        self._send(DeleteTemplate(name, owner, force=force), False)
        self._ask(ListTemplates(limit=1))
        self._ask(GetTemplate("t1"))

    @rule(name=names, run_key=st.sampled_from(["", "k1", "k2"]), more=more)
    def trigger(self, name: str, run_key: str, more: bool) -> None:
        self._send(TriggerScheduler(name, run_key), more)

    @precondition(lambda self: any(self._due.values()))
    @rule(
        when=st.sampled_from(WHEN),
        idle=st.fixed_dictionaries({queue: st.integers(0, 2) for queue in QUEUES}),
        others=st.booleans(),
        more=more,
    )
    def fire(self, when: tuple[int, int], idle: dict[str, int], others: bool, more: bool) -> None:
        """Fire the next timer, possibly late. With `others`, include schedulers not yet due."""
        self._flush()
        late_ms, served_ms = when
        due_ms = min(due for due in self._due.values() if due) + late_ms
        self._clock.advance(max(0, due_ms - self._clock.wall_ms()))
        now = self._time.now_ms()
        uids = [uid for uid, due in self._due.items() if others or (due and due <= now)]
        self._send(FireDue(uids, max(0, now - served_ms)), True)
        if not more:
            self._flush(idle)

    @rule(limit=st.sampled_from([1, 2, 500]))
    def reanchor(self, limit: int) -> None:
        """Recalculate every scheduler page by page, as the engine does after a clock step back."""
        self._flush()
        after, now = "", self._time.now_ms()
        while True:
            seen = [
                side.play(
                    [ReanchorSchedulers(after, limit)], dict.fromkeys(QUEUES, 0), now, commit=True
                )
                for side in (self._tested, self._model)
            ]
            assert normalize(seen[0]) == normalize(seen[1])
            self._take_snapshot()
            outcome = next(one.outcome for one in seen[0] if isinstance(one, protocol.Applied))
            assert isinstance(outcome, Reanchored)
            after = outcome.next
            if not after:
                return

    @rule(
        name=names,
        wanted=st.builds(
            ListSchedulers,
            st.sampled_from(["", "s", "s1", "x"]),
            st.sampled_from(["", *QUEUES]),
            limit=st.integers(1, 3),
            allowed=st.sampled_from([None, ["a"], []]),
        ),
        owned=st.builds(
            ListDefinitions,
            st.sampled_from(["", "team", "none"]),
            st.sampled_from(["", "JobScheduler"]),
            st.sampled_from(["", "m"]),
            limit=st.integers(1, 3),
        ),
        scheduler=names,
    )
    def query_schedulers(
        self, name: str, wanted: ListSchedulers, owned: ListDefinitions, scheduler: str
    ) -> None:
        self._ask(GetScheduler(name))
        self._ask(wanted)
        self._ask(owned)
        pages = [
            self._pages(side, JobFilter(scheduler=scheduler), 3, oldest_first=True)
            for side in (self._tested, self._model)
        ]
        assert pages[0] == pages[1]

    def _learn(self, seen: list[Any]) -> None:
        super()._learn(seen)
        effects_seen = [
            effect for one in seen if isinstance(one, protocol.Applied) for effect in one.effects
        ]
        self._due |= {
            item.uid: item.due_ms for item in effects_seen if isinstance(item, protocol.Ticks)
        }
        created = [item.delivery for item in effects_seen if isinstance(item, protocol.Started)]
        self._jobs += [bundles.ref(item) for item in created if item.scheduler]
