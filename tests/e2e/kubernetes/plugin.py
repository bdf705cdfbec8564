"""Runs `kubectl anvilmq`."""

import os
import subprocess
import sys
from pathlib import Path

from anvilmq_proto.v1 import flow_service_pb2
from tools.cluster import settings


def start(kubectl, arguments, cwd=None):
    env = settings.environment()
    env["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{env['PATH']}"
    command = [
        "kubectl",
        "anvilmq",
        f"--context=kind-{settings.CLUSTER_NAME}",
        "-n",
        kubectl.namespace,
    ]
    pipe = subprocess.PIPE
    return subprocess.Popen(
        [*command, *arguments.split()], env=env, cwd=cwd, stdout=pipe, stderr=pipe, text=True
    )


def run(kubectl, arguments, code=0):
    with start(kubectl, arguments) as process:
        out, err = process.communicate()
    assert process.returncode == code, out + err
    return (err if code else out).strip()


def anvilmq(kubectl, arguments):
    """Run a command that retries its connection, because a forwarded port is slow to open on a busy
    machine.
    """
    return run(kubectl, f"{arguments} --timeout 60s")


def jobs_of(app, flow_id):
    request = flow_service_pb2.GetFlowRequest(job_id=flow_id)
    tree = app.client.call(flow_service_pb2.GetFlowResponse, request, timeout_s=60).result().root
    return {"": tree.job} | {child.job.node_key: child.job for child in tree.children}
