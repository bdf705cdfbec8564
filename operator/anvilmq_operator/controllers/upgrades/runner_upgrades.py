"""Follows every runner's part in an upgrade, and tells each pool which release to use."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from anvilmq_operator import model
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.upgrades import runner_upgrade as rules
from anvilmq_operator.plan.upgrades.runner_upgrade import Attempt, Decision, Fleet, Runner
from anvilmq_operator.plan.view import BrokerState
from anvilmq_operator.render import Manifest
from anvilmq_operator.render import names as n
from anvilmq_operator.render.pool import RunnerRelease
from anvilmq_pods.handlers import POOL_LABEL


@dataclass
class _Followed:
    """A runner, and the parts of its `Attempt` that outlast a reconciliation."""

    runner: Runner
    hindered_ms: int = 0
    crash: str = ""


class RunnerUpgrades:
    """Moves the runners to the operator's release, one first and then the others."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._followed: dict[model.Key, _Followed] = {}
        self._excluded: set[model.Key] = set()
        """The pools that were forgotten before the Deployments were listed."""
        self._is_loaded = False
        self._loading = asyncio.Lock()
        self._proven: frozenset[str] = frozenset()
        self._last_fleet: Fleet | None = None

    @property
    def target(self) -> RunnerRelease:
        """The release that the operator's settings describe."""
        settings = self._ctx.settings
        return RunnerRelease.of(
            settings.runner_image,
            settings.runner_image_pull_policy,
            settings.broker_defaults,
            settings.runner_defaults,
        )

    async def decide(
        self,
        key: model.Key,
        deployment: Manifest | None,
        render: Callable[[RunnerRelease], Manifest],
    ) -> tuple[Decision, DesiredCondition | None]:
        """Return what a pool's runner should have now, and its UpToDate condition.

        `render` renders the pool's Deployment from a release. Raises KubeError or Malformed.
        """
        ctx, target = self._ctx, self.target
        runner = rules.read(deployment, target) if deployment else None
        if ctx.settings.max_concurrent_upgrades == 0:
            return Decision(target), None
        await self._load()
        # Nothing below awaits, so two reconciliations cannot both start a trial.
        if runner is None or deployment is None:
            self._followed.pop(key, None)
            others = {other: followed.runner for other, followed in self._followed.items()}
            decision = Decision(rules.first_release(key.namespace, others, self._fleet()))
        else:
            can_start = self._has_ready_broker(key) and deployment["spec"]["replicas"] > 0
            due = rules.due_changes(runner, target, render)
            decision = self._advance(key, runner, due, can_start=can_start)
        return decision, rules.condition(decision, self._queue_affected(), key.name)

    def _advance(
        self, key: model.Key, runner: Runner, due: frozenset[str], *, can_start: bool
    ) -> Decision:
        """Decide about an existing runner, and remember its state."""
        now_ms = self._ctx.clock.wall_ms()
        followed = self._followed.setdefault(key, _Followed(runner))
        followed.runner = runner
        if not can_start:
            followed.hindered_ms = now_ms
        attempt = Attempt(can_start, followed.hindered_ms, followed.crash)
        timeout_ms = self._ctx.settings.upgrade_timeout_seconds * 1_000
        decision = rules.decide(runner, due, attempt, self._fleet(), timeout_ms, now_ms)
        followed.runner = replace(runner, trial=decision.trial)
        if decision.release != runner.release:
            followed.crash = ""
        return decision

    def note_crash(self, key: model.Key, message: str) -> None:
        """Record why a container of the runner's current pod cannot run, or an empty string."""
        if followed := self._followed.get(key):
            followed.crash = message

    def forget(self, key: model.Key) -> None:
        """Stop counting on a pool that is deleted, paused, invalid or unaffected by the release."""
        if not self._is_loaded:
            self._excluded.add(key)
        if self._followed.pop(key, None) is not None:
            self._queue_affected()

    async def _load(self) -> None:
        """Read every runner once, because a trial may have begun before the operator restarted."""
        async with self._loading:
            if self._is_loaded:
                return
            for namespace in self._ctx.settings.watch_namespaces or (None,):
                try:
                    await self._load_namespace(namespace)
                except KubeError as error:
                    # A watched namespace that has been deleted has lost its Role too.
                    if not error.is_forbidden:
                        raise
            self._is_loaded = True

    async def _load_namespace(self, namespace: str | None) -> None:
        selector = f"{n.MANAGED_BY}={n.MANAGER},{n.COMPONENT}=worker"
        async for live in self._ctx.kube.list("Deployment", namespace, label_selector=selector):
            metadata = live["metadata"]
            name = metadata["labels"].get(POOL_LABEL, "")
            key = model.Key(model.WORKER_POOL, metadata["namespace"], name)
            runner = rules.read(live, self.target)
            if runner is not None and key not in self._excluded:
                self._followed[key] = _Followed(runner)

    def _has_ready_broker(self, key: model.Key) -> bool:
        broker = self._ctx.registry.brokers.get(key.namespace)
        return broker is not None and broker.state is BrokerState.READY

    def _fleet(self) -> Fleet:
        runners = {key: followed.runner for key, followed in self._followed.items()}
        candidates = [runner for key, runner in runners.items() if self._has_ready_broker(key)]
        fleet = rules.summarize(runners.values(), candidates, self.target)
        self._proven |= fleet.proven  # A later outage does not undo a proof.
        return replace(fleet, proven=self._proven)

    def _queue_affected(self) -> Fleet:
        """Return the state of the upgrade. If it has changed, queue the pools that are waiting."""
        fleet = self._fleet()
        if self._last_fleet not in (None, fleet):
            for key, followed in self._followed.items():
                if followed.runner.release != fleet.target or followed.runner.trial is not None:
                    self._ctx.queue.add(key)
        self._last_fleet = fleet
        return fleet
