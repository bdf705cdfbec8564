"""Runs a workload on a broker whose file operations are recorded, and checks disk images against
its responses.
"""

import hashlib
import json
import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

import grpc

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.db.libsql import damaged_log
from tests.compatibility.broker import BASELINE, Client, encode
from tests.e2e.disk.disk import Disk
from tests.support.broker_process import BrokerProcess
from tests.support.rng import SeededRandom
from tests.support.store_driver import file_store

QUEUE = "power"


class LostWrite(AssertionError):
    """A write that the broker acknowledged is missing from the disk."""


@contextmanager
def connect(broker):
    with grpc.insecure_channel(broker.url, options=[("grpc.enable_http_proxy", 0)]) as channel:
        yield Client(channel, broker.url)


def job(name, **fields):
    return {
        "queue": QUEUE,
        "name": name,
        "data": encode("x" * 3000),
        "policy": {"lease_ms": 3_600_000},
        **fields,
    }


class Recording:
    """The broker starts on a schema 1 directory after a crash, so the log includes recovery and
    every migration.
    """

    def __init__(self, directory, durability="full"):
        self.durability = durability
        shim = directory / "shim.so"
        subprocess.run(
            ["cc", "-shared", "-fPIC", "-Wall", "-o", shim, Path(__file__).with_name("shim.c")],
            check=True,
        )
        subprocess.run(["tar", "-xzf", BASELINE / "schema-1.tar.gz", "-C", directory], check=True)
        self.disk = Disk(directory / "data")
        self.log, self.fault = directory / "operations", directory / "fault"
        self.log.touch()
        paths = {
            "LD_PRELOAD": f"{shim} {os.environ.get('LD_PRELOAD', '')}",
            "SHIM_DIRECTORY": directory / "data",
            "SHIM_LOG": self.log,
            "SHIM_FAULT": self.fault,
        }
        settings = {name: str(path) for name, path in paths.items()} | {
            "ANVILMQ_DURABILITY": durability
        }
        self.broker = BrokerProcess(directory, settings=settings)
        self.acknowledged = []
        """Tuples of (log position, jobs written in one transaction, the states that they can have
        from then on).
        """
        self.backups = []
        self.ticks = 0

    @property
    def position(self):
        return self.log.stat().st_size

    def acknowledge(self, job_ids, states=frozenset(State)):
        self.acknowledged.append(
            (self.position, [ids.decode(job_id)[1] for job_id in job_ids], states)
        )

    def work(self, client, rounds):
        spec = {"schedule": {"every_ms": 100, "limit": 40}, "job": job("tick")}
        client.call("Scheduler/UpsertScheduler", scheduler={"name": "fast", "spec": spec})
        for _ in range(rounds):
            self.acknowledge([client.call("Job/AddJob", job=job("single"))["job_id"]])
            grouped = [job("grouped", group_id=f"g{index % 2}") for index in range(4)]
            self.acknowledge(client.call("Job/AddJobBulk", jobs=grouped)["job_ids"])
            children = [{"job": job("child"), "key": key} for key in "ab"]
            root = client.call("Flow/AddFlow", root={"job": job("parent"), "children": children})[
                "root"
            ]
            self.acknowledge([node["job_id"] for node in (root, *root["children"])])
            deliveries = client.claim(QUEUE, max_jobs=7)
            self.acknowledge(
                [delivery["job_id"] for delivery in deliveries], {State.ACTIVE, State.COMPLETED}
            )
            for delivery in deliveries:
                client.settle(delivery)
                self.acknowledge([delivery["job_id"]], {State.COMPLETED})
                self.ticks += delivery["name"] == "tick"

    def back_up(self, client):
        backup = client.call("System/CreateBackup")
        self.backups.append((self.position, backup["path"]))

    def check(self, image, position):
        """Open an image of the disk at a log position, and return the leases of its active jobs."""
        if self.durability == "full":
            assert damaged_log.count_ignored_commits(image) < damaged_log.MIN_LOST, (
                "a power cut looks like damage"
            )
        store = file_store(image, rng=SeededRandom(0), durability="relaxed")
        store.start()
        try:
            query = store.database.execute
            assert query("PRAGMA integrity_check") == [("ok",)]
            assert store.violations() == []
            in_queue = "FROM jobs WHERE queue_id = (SELECT id FROM queues WHERE name = '{}')".format
            assert query(f"SELECT count(*) {in_queue('order')}") == [(5,)], "a migration lost jobs"
            stored = dict(query("SELECT id, state FROM jobs"))
            active = query(f"SELECT created_ms, id, token {in_queue(QUEUE)} AND token IS NOT NULL")
        finally:
            store.stop()
        for acknowledged_at, numbers, states in self.acknowledged:
            written = [stored.get(number) in states for number in numbers]
            if acknowledged_at <= position and not all(written):
                raise LostWrite(f"jobs {numbers} at position {position}")
            assert all(written) or not any(written), (
                f"the transaction for jobs {numbers} is incomplete"
            )
        self._check_backups(image / "backups", position)
        return [
            {"job_id": ids.encode(created, number), "lease_token": token}
            for created, number, token in active
        ]

    def _check_backups(self, directory, position):
        for manifest in directory.glob("*.json"):
            digest = hashlib.sha256(manifest.with_suffix(".db").read_bytes()).hexdigest()
            assert digest == json.loads(manifest.read_text())["sha256"]
        for acknowledged_at, path in self.backups:
            if acknowledged_at <= position and not (directory / path).with_suffix(".json").exists():
                raise LostWrite(f"backup {path} at position {position}")
