"""Extends the state machine with groups, and checks them against a model that shares no code with
the group gate.

The model reads only the state, order key and due time of each job. It tracks settings, pauses and
halts itself.
"""

from collections import defaultdict

from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule
from msgspec.structs import replace

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import Claim
from anvilmq_broker.domain.messages.flows import AddFlows, MergeFlow
from anvilmq_broker.domain.messages.groups import ListGroups, PauseGroup, ResumeGroup, UpdateGroup
from anvilmq_broker.domain.messages.queues import QueueSettings, UpdateQueue
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import protocol
from tests.unit.conformance.grouping import HALT, update_queue
from tests.unit.conformance.model_flows import FlowMachine
from tests.unit.conformance.model_properties import has_expired, jobs_by_number

QUEUE = "a"
GROUPS = st.sampled_from("ggh")
SETTINGS = st.fixed_dictionaries(
    {
        "group_concurrency": st.sampled_from([1, 1, 2, 4]),
        "on_group_failure": st.sampled_from([1, HALT]),
        "ordering_delay_ms": st.sampled_from([0, 0, 0, 10]),
    }
)


def is_suspect(job):
    return not job.terminal and job.stalled >= (1 if job.policy.max_stalled == 1 else 2)


class GroupMachine(FlowMachine):
    def __init__(self):
        super().__init__()
        self._settings = defaultdict(QueueSettings)
        self._concurrency = {}
        self._stopped = set()

    @initialize(rng=st.randoms(use_true_random=True), settings=SETTINGS)
    def set_up(self, rng, settings):
        self._rng = rng
        self.configure_groups(settings)

    @rule(settings=SETTINGS)
    def configure_groups(self, settings):
        self._send(update_queue(QUEUE, **settings), more=True)

    @rule(group=GROUPS, command=st.sampled_from([PauseGroup, ResumeGroup, ResumeGroup]))
    def pause_or_resume(self, group, command):
        self._send(command(QUEUE, group), more=True)

    @rule(group=GROUPS, concurrency=st.integers(0, 4))
    def override_concurrency(self, group, concurrency):
        self._send(UpdateGroup(QUEUE, group, concurrency), more=True)

    @rule()
    def dispatch_in_order(self):
        """Offer more slots than there are jobs, so that any group that does not start is either
        blocked or stuck.
        """
        self._flush({QUEUE: 50})
        self._ask(ListGroups(QUEUE))

    def _send(self, command, more):
        match command:
            case AddJobs():
                command = replace(command, jobs=[self._grouped(job) for job in command.jobs])
            case AddFlows():
                command = replace(
                    command, flows=[self._grouped_nodes(nodes) for nodes in command.flows]
                )
            case MergeFlow():
                command = replace(command, nodes=self._grouped_nodes(command.nodes))
        # A claim ends its batch, so that the committed rows show the conditions under which its
        # jobs started.
        super()._send(command, more and not isinstance(command, Claim))

    def _grouped_nodes(self, nodes):
        return [replace(node, job=self._grouped(node.job)) for node in nodes]

    def _grouped(self, job):
        if job.lifo:
            return job
        order_key = self._rng.choice([None, None, None, 1, self._clock.wall_ms() - 5])
        return replace(job, group_id=self._rng.choice("ggh"), order_key=order_key)

    def _flush(self, idle=None, *, commit=True):
        batch, before = self._pending, jobs_by_number(self._snapshot)
        ((committed_ms, *_),) = self._snapshot["engine"]
        # The engine retries a rolled-back clock adjustment, but this machine would drop it.
        commit = commit or self._time.now_ms() < committed_ms
        results = super()._flush(idle, commit=commit)
        if commit and results:
            jobs = jobs_by_number(self._snapshot)
            applied = [one for one in results if isinstance(one, protocol.Applied)]
            for command, (_, effects) in zip(
                batch, applied[len(applied) - len(batch) :], strict=True
            ):
                self._track(command, effects, before | jobs)
            effects = [*(effect for one in applied for effect in one.effects), *results]
            self._check(
                jobs, [one for one in effects if isinstance(one, protocol.Started)], idle or {}
            )
        elif commit and idle:
            self._check(jobs_by_number(self._snapshot), [], idle)
        return results

    def _track(self, command, effects, jobs):
        match command:
            case UpdateQueue(queue, settings):
                self._settings[queue] = settings
            case UpdateGroup(queue, group, concurrency):
                self._concurrency[queue, group] = concurrency
            case PauseGroup(queue, group):
                self._stopped.add((queue, group))
            case ResumeGroup(queue, group):
                self._stopped.discard((queue, group))
        for effect in effects:
            failed = isinstance(effect, protocol.Ended) and effect.state == State.FAILED
            if failed and self._settings[effect.queue].on_group_failure == HALT:
                self._stopped.add((effect.queue, jobs[effect.number].group_id))

    def _check(self, jobs, started, idle):
        waiting, active = defaultdict(list), defaultdict(int)
        starting = [jobs[one.delivery.number] for one in started if one.delivery.group_id]
        for job in sorted(jobs.values(), key=lambda job: (job.order_key, job.number)):
            if job.state in (State.WAITING, State.DELAYED) or job in starting:
                waiting[job.queue, job.group_id].append(job)
            elif job.state is State.ACTIVE:
                active[job.queue, job.group_id] += 1
        for job in starting:
            group = job.queue, job.group_id
            assert waiting[group].pop(0) == job, "a job started out of order"
            assert self._may_start(job, active[group]), "a job started in a blocked group"
            active[group] += 1
        for (queue, group_id), members in waiting.items():
            if (
                group_id
                and members
                and sum(one.delivery.queue == queue for one in started) < idle.get(queue, 0)
            ):
                head = members[0]
                # Rule 1.14: a job that is suspected of crashing its worker waits while the worker
                # has another one.
                if not (is_suspect(head) and sum(map(is_suspect, jobs.values())) > 1):
                    assert not self._may_start(head, active[queue, group_id]), "a group is stuck"

    def _may_start(self, head, active):
        group, settings, now_ms = (
            (head.queue, head.group_id),
            self._settings[head.queue],
            self._time.now_ms(),
        )
        return (
            group not in self._stopped
            and active < (self._concurrency.get(group) or settings.group_concurrency)
            # An expired job blocks its group until the engine's timer cancels it.
            and not has_expired(head, now_ms)
            and (head.state is State.WAITING or head.run_at_ms <= now_ms)
            and (
                not settings.ordering_delay_ms
                or head.order_key + settings.ordering_delay_ms <= now_ms
            )
        )
