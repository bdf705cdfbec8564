"""Every program loads with PYTHON_LAZY_IMPORTS=all, which has an effect from Python 3.15."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import importlib, sys
importlib.import_module(sys.argv[1])
from anvilmq_proto.v1.queue_service_pb2 import Queue
from google.rpc.status_pb2 import Status
print(Queue(queue="mail").queue, Status(code=5).code)
"""


@pytest.mark.parametrize(
    "package", ["anvilmq", "anvilmq_broker", "anvilmq_cli", "anvilmq_operator"]
)
def test_protobuf_modules_load_with_lazy_imports(package):
    finished = subprocess.run(
        [sys.executable, "-c", PROGRAM, package],
        env=os.environ | {"PYTHON_LAZY_IMPORTS": "all"},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert finished.stdout == "mail 5\n", finished.stderr[-500:]
