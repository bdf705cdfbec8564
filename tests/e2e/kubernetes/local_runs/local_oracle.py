"""Runs the same manifests in the cluster and with `anvilmq dev`, and returns what each made of
them.
"""

import asyncio
import contextlib
import os
import re
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from anvilmq.rpc import proto_values
from anvilmq_proto.v1 import flow_service_pb2, job_service_pb2, scheduler_service_pb2, types_pb2
from tests.e2e.kubernetes import pools, resources
from tests.e2e.kubernetes.local_runs import generated_pods
from tests.e2e.local.commands import Laptop
from tests.support.manifests import template, write
from tools.cluster import docker, laptop, lifecycle

_EXIT_CODE = re.compile(
    r"container (\w+) of pod \S+ (?:exited with code|failed with \w+ \(exit code) (\d+)"
)
_ID = re.compile(r"(?i)\b[0-9a-z]{26}\b")


def provide_images():
    """Give the cluster's engine and its node the images of the examples and of the generated
    pods.
    """
    engine = lifecycle.select_engine()
    laptop.provide_busybox(engine.program, laptop.environment(engine))
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "Dockerfile").write_text(generated_pods.ENTRY_POINT_DOCKERFILE)
        engine.build("--tag", generated_pods.ENTRY_POINT_IMAGE, directory, base=laptop.BUSYBOX)
    engine.load_into_node(laptop.BUSYBOX, generated_pods.ENTRY_POINT_IMAGE)


def generated(seeds):
    """Return the manifests of a pipeline with one pod for each seed. Five pods run at a time."""
    steps = [generated_pods.step(seed) for seed in seeds]
    for earlier, step in zip(steps, steps[5:], strict=False):
        step["dependsOn"] = [earlier["name"]]
    return [template(*steps, name="generated"), *generated_pods.RESOURCES]


@contextlib.contextmanager
def in_cluster(kubectl, manifests):
    pools.allow_any_pod(kubectl)
    kubectl.apply(*manifests)
    for manifest in manifests:
        if manifest["kind"] in ("FlowTemplate", "JobScheduler", "WorkerPool"):
            kubectl.wait("--for=condition=Ready", resources.reference(manifest), timeout=400)
    with pools.connected(kubectl) as app:
        yield app


@contextlib.contextmanager
def on_laptop(directory, manifests, environment=None):
    """Yield an app for `anvilmq dev`, which by default uses the cluster's engine."""
    directory.mkdir()
    environment = environment or laptop.environment(lifecycle.select_engine())
    with (
        Laptop(directory, environment) as started,
        started.dev("-f", write(directory, *manifests)) as (_, app),
    ):
        yield app


@contextlib.contextmanager
def docker_with_images(*images):
    """Yield the environment of a Docker engine that has the same images as the cluster's engine."""
    with tempfile.TemporaryDirectory() as directory, _docker_engine() as environment:
        archive = Path(directory, "images.tar")
        lifecycle.select_engine().save(
            archive, laptop.BUSYBOX, generated_pods.ENTRY_POINT_IMAGE, *images
        )
        subprocess.run(
            ["docker", "load", "--quiet", "--input", archive], env=environment, check=True
        )
        yield environment | {"PATH": environment["PATH"] + os.pathsep + os.environ["PATH"]}


@contextlib.contextmanager
def _docker_engine():
    """Start Docker from another thread, because a private engine moves its thread into a network of
    its own.

    The test and `anvilmq dev` stay in the cluster's network, where gRPC's shared threads connect
    from.
    """
    stack = contextlib.ExitStack()
    with ThreadPoolExecutor(1) as thread:
        try:
            yield thread.submit(stack.enter_context, docker.engine()).result()
        finally:
            thread.submit(stack.close).result()


def start(app, name, params=None):
    """Start a template, or a scheduler whose name follows "jobscheduler/". Return the ID of the
    run.
    """
    if not name.startswith("jobscheduler/"):
        return asyncio.run(app.run_template(name, params or {})).id
    request = scheduler_service_pb2.TriggerSchedulerRequest(
        name=name.partition("/")[2], tick_at_ms=1_700_000_000_000
    )
    response = app.client.call(scheduler_service_pb2.TriggerSchedulerResponse, request).result()
    return response.job_id or response.flow_id


def outcomes(app, run_id):
    """Approve a run until it has finished. Return the state, the result and the exit code of each
    job, by its path.
    """
    wait = job_service_pb2.WaitJobRequest(
        job_id=run_id, wait_ms=2_000, view=types_pb2.JOB_VIEW_FULL
    )
    while not (
        response := app.client.call(job_service_pb2.WaitJobResponse, wait, timeout_s=60).result()
    ).finished:
        if not response.job.flow_id:
            continue
        request = flow_service_pb2.ListApprovalsRequest(job_id=run_id)
        for approval in (
            app.client.call(flow_service_pb2.ListApprovalsResponse, request).result().approvals
        ):
            decision = flow_service_pb2.DecideApprovalRequest(
                job_id=approval.job_id, approve_json="true"
            )
            app.client.call(flow_service_pb2.DecideApprovalResponse, decision).result()
    if not response.job.flow_id:
        return {"": _outcome(response.job)}
    listing = job_service_pb2.ListJobsRequest(
        filter={"flow_id": run_id}, oldest_first=True, view=types_pb2.JOB_VIEW_FULL, page_size=1_000
    )
    paths = {}
    by_path = {}
    for job in app.client.call(job_service_pb2.ListJobsResponse, listing).result().jobs:
        paths[job.job_id] = ".".join([*filter(None, map(paths.get, job.parent_ids)), job.node_key])
        by_path[paths[job.job_id]] = _outcome(job)
    return by_path


def _outcome(job):
    result = (
        "unavailable"
        if proto_values.unavailable_result(job)
        else _ID.sub("ID", job.result.decode())
    )
    return types_pb2.JobState.Name(job.state), result, _EXIT_CODE.findall(job.finish_message)
