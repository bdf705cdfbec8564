"""Plays the kubelet and the receiver of notices, and records what an outsider can see of a
namespace.
"""

import asyncio
import math
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from random import Random
from typing import NamedTuple

from aiohttp import web

from bench.pod_scale.api import path
from bench.pod_scale.node import JOB_NAME, Container, Node, Program, variables
from tests.e2e.campaign import mix
from tests.e2e.campaign.manifests import PERMANENT_EXIT_CODE
from tests.support.broker_process import free_ports

RESOURCES = ("flowruns", "flowtemplates", "jobschedulers", "brokers")


def condition(resource, kind):
    """Return a condition of a resource, or an empty one if it is missing or describes an earlier
    generation.
    """
    for item in resource.get("status", {}).get("conditions", ()):
        if (
            item["type"] == kind
            and item["observedGeneration"] == resource["metadata"]["generation"]
        ):
            return item
    return {}


class Pod:
    """The kubelet's record of a pod. `run` is the ID of its flow, or of its job if it has no
    flow.
    """

    def __init__(self, container: Container):
        environment = variables(container.pod)
        self.container = container
        self.name = container.pod["metadata"]["name"]
        self.kubernetes_job = container.pod["metadata"]["labels"][JOB_NAME]
        self.job_id = environment["ANVILMQ_JOB_ID"]
        self.queue = environment["ANVILMQ_JOB_QUEUE"]
        self.run = environment.get("ANVILMQ_JOB_FLOW_ID", self.job_id)
        self.scheduler = environment.get("ANVILMQ_JOB_SCHEDULER")
        self.attempt = int(environment["ANVILMQ_JOB_ATTEMPT"])
        self.max_attempts = int(environment["ANVILMQ_JOB_MAX_ATTEMPTS"])
        self.position = environment["POSITION"]
        self.time_limit = environment["TIME_LIMIT"]
        self.started_at = container.started_at

    @property
    def ended_at(self):
        return self.container.ended_at or math.inf

    @property
    def deleted_at(self):
        return self.container.deleted_at or math.inf

    def __str__(self):
        return f"pod {self.name} ({self.position} of {self.run})"


@dataclass
class Outage:
    """The time from a signal until the process was ready again."""

    part: str
    began_at: float
    ended_at: float = math.inf


class Action(NamedTuple):
    """An action of a user. Its outcome is unknown if the broker did not respond."""

    at: float
    kind: str
    subject: str


class Record(Node):
    """The observations of one history. Times are values of `time.monotonic`.

    Attributes:
        is_calm: Whether new pods succeed at once.
        live: The resources that exist, by plural and name.
        versions: The time and the content of each version of a resource, by its name. None stands
            for its deletion.
        notices: The changes that were reported to the receiver.
        changed_at: When a pod or a resource's readiness or outcome last changed.
    """

    def __init__(self, plane, api, namespace, seed):
        super().__init__(plane, namespace, namespace)
        (self._receiver_port,) = free_ports(1)
        self.receiver_url = f"http://127.0.0.1:{self._receiver_port}/"
        self.mix = mix.choose(seed)
        self.is_calm = False
        self.pods = []
        self.outages = []
        self.actions = []
        self.notices = []
        self.live = {plural: {} for plural in RESOURCES}
        self.versions = defaultdict(list)
        self.story = []
        self.began_at = self.changed_at = time.monotonic()
        self._api = api
        self._seed = seed
        self._starts = Counter()

    def tell(self, line):
        self.story.append(f"{time.monotonic() - self.began_at:6.1f}  {line}")

    def act(self, kind, subject):
        self.actions.append(Action(time.monotonic(), kind, subject))

    def was_down(self, part, start, end):
        return any(
            one.part == part and one.began_at <= end and one.ended_at >= start
            for one in self.outages
        )

    def is_operator_behind(self):
        """Return whether a new or edited resource has been waiting for a status, although every
        process is up.
        """
        if any(outage.ended_at == math.inf for outage in self.outages):
            return False
        for resources in self.live.values():
            for name, resource in resources.items():
                is_seen = (
                    resource.get("status", {}).get("observedGeneration")
                    == resource["metadata"]["generation"]
                )
                changed_at, _ = self.versions[name][-1]
                if not is_seen and time.monotonic() - changed_at > 1:
                    return True
        return False

    def has_had_reason(self, name, reason):
        versions = (version for _, version in self.versions[name] if version)
        return any(
            item["reason"] == reason
            for one in versions
            for item in one.get("status", {}).get("conditions", ())
        )

    def has_action(self, kind, subject, start=0, end=math.inf):
        return any(
            (one.kind, one.subject) == (kind, subject) and start <= one.at <= end
            for one in self.actions
        )

    async def observe(self):
        """Simulate the node, follow the resources and receive notices until cancelled."""
        app = web.Application()
        app.router.add_post("/", self._receive)
        server = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await server.setup()
        try:
            await web.TCPSite(server, "127.0.0.1", self._receiver_port).start()
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.serve(self._api))
                for plural in RESOURCES:
                    tasks.create_task(self._follow(plural))
        finally:
            await server.cleanup()

    def choose_program(self, pod):
        if self.is_calm:
            return Program(0.1)
        environment = variables(pod)
        position = environment["POSITION"]
        self._starts[position] += 1
        random = Random(f"{self._seed} {position} {self._starts[position]}")
        seconds = random.choice(self.mix.pod_seconds)
        if environment["TIME_LIMIT"] != "none" and random.random() < self.mix.hang_chance:
            seconds = 86_400
        will_fail = random.random() < self.mix.failure_chance
        return Program(
            seconds,
            exit_code=random.choice([1, PERMANENT_EXIT_CODE]) if will_fail else 0,
            stop_seconds=random.choice([0, 3, 6]),
            stop_exit_code=random.choice([0, 143, 143]),
        )

    def on_start(self, container):
        self.pods.append(Pod(container))
        self.changed_at = time.monotonic()
        self.tell(f"  {self.pods[-1]} starts")

    async def on_exit(self, container):
        name = container.pod["metadata"]["name"]
        self.changed_at = time.monotonic()
        ending = (
            "has stopped" if container.exit_code is None else f"exits with {container.exit_code}"
        )
        self.tell(f"  pod {name} {ending}")
        # An autoscaler removes a node soon after its last pod has finished.
        if (
            container.exit_code is not None
            and not self.is_calm
            and Random(name).random() < self.mix.removal_chance
        ):
            await asyncio.sleep(1.2)
            self.tell(f"  pod {name} is deleted with its node")
            await self._api.delete(path(self._namespace, "pods", name))

    async def _follow(self, plural):
        main = "Succeeded" if plural == "flowruns" else "Ready"
        async for change, resource in self._api.watch(path(self._namespace, plural)):
            name = resource["metadata"]["name"]
            before = self.live[plural].pop(name, {})
            if change == "DELETED":
                self.versions[name].append((time.monotonic(), None))
                continue
            self.live[plural][name] = resource
            self.versions[name].append((time.monotonic(), resource))
            reason = condition(resource, main).get("reason")
            if reason and reason != condition(before, main).get("reason"):
                self.changed_at = time.monotonic()
                self.tell(f"  {name} is {reason}")

    async def _receive(self, request):
        for change in (await request.json())["changes"]:
            self.notices.append(change)
            self.tell(f"  a notice says that {change['name']} is {change['reason']}")
        return web.Response()
