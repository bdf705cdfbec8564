"""The Node.js client, mostly through its BullMQ layer. client.mjs defines the operations."""

import json
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

from bench.peers import install
from bench.survey.data import QUEUE, Store
from bench.survey.meter import Meter
from tests.support.environment import without_settings


def measure(meter: Meter, store: Store) -> None:
    install.node_client()
    script = shutil.copy(Path(__file__).with_name("client.mjs"), install.BUILD / "survey.mjs")
    with subprocess.Popen(
        ["node", script, QUEUE, store.waiting_job],
        env=without_settings() | {"ANVILMQ_URL": meter.broker.url},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        meter.clients.append(process.pid)
        for name, times in json.loads(_read_line(process)).items():
            meter.repeat(name, partial(_perform, process, name), times)


def _perform(process: subprocess.Popen[str], name: str) -> None:
    print(name, file=process.stdin, flush=True)
    _read_line(process)


def _read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    line: str = process.stdout.readline()
    if not line:
        sys.exit("error: the Node.js client exited; see its error above")
    return line
