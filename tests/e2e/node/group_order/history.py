"""Adds grouped jobs for both SDKs, and disturbs them at random without forcing anything."""

import itertools
import json
import random
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import grpc
from google.protobuf.message_factory import GetMessageClass

from anvilmq_proto.v1 import job_service_pb2, queue_service_pb2
from anvilmq_proto.v1 import types_pb2 as types
from tests.e2e.node.commands import CLIENT, environment
from tests.e2e.node.group_order import ledger
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import wait_until

LEASE_S = 6
GROUPS_PER_QUEUE = 3
KINDS = ("completes", "retries", "fails", "times out", "suspends")
WORKERS = {
    "python": [sys.executable, Path(__file__).with_name("worker.py")],
    "node": ["node", Path(__file__).with_name("worker.cjs")],
}
UNFINISHED = (types.JOB_STATE_WAITING, types.JOB_STATE_DELAYED, types.JOB_STATE_ACTIVE)
METHODS = {
    method.name: method
    for module in (job_service_pb2, queue_service_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}


class History(ExitStack):
    """A broker, a worker of each SDK, and a person who manages their jobs."""

    def __init__(self, directory, seed):
        super().__init__()
        self._directory = directory
        self._rng = random.Random(seed)
        self._ledger = directory / "ledger"
        self._positions = itertools.count(1)
        self._broker = BrokerProcess(directory)
        self._workers = {}

    def run(self):
        """Run the history to its end, and return the effects to which the promise applies."""
        self._ledger.touch()
        self.enter_context(self._broker)
        for queue in WORKERS:
            self._call("UpdateQueue", queue=queue, config={"dead_letter_queue": f"{queue}-dead"})
            self._start_worker(queue)
        disturbances = [self._crash_broker, self._restart_broker, self._kill_workers]
        self._rng.shuffle(disturbances)
        for disturb in disturbances:
            self._add_jobs()
            self._manage_jobs()
            disturb()
        self._await_idle()
        self._add_jobs()
        self._await_idle()
        self._manage_jobs()
        self._await_idle()
        expired = self._jobs_with_expired_leases()
        return [entry for entry in ledger.read(self._ledger) if entry.position not in expired]

    def _crash_broker(self):
        """Keep the broker down for longer than the leases, while a slow job of each SDK runs."""
        gate = self._directory / "gate"
        slow = {self._add(queue, f"{queue}-slow", "completes", gate=str(gate)) for queue in WORKERS}
        for queue in WORKERS:
            self._add(queue, f"{queue}-slow", "completes")
        wait_until(lambda: slow <= {entry.position for entry in ledger.read(self._ledger)})
        self._broker.kill_all()
        time.sleep(LEASE_S + 1)
        self._broker.start()
        time.sleep(self._rng.uniform(3, 2 * LEASE_S))
        gate.touch()

    def _restart_broker(self):
        assert self._broker.stop() == 0
        self._broker.start()

    def _kill_workers(self):
        for queue, worker in list(self._workers.items()):
            worker.kill()
            worker.wait()
            self._start_worker(queue)

    def _add_jobs(self):
        for queue, index in itertools.product(WORKERS, range(GROUPS_PER_QUEUE)):
            for kind in self._rng.sample(KINDS, len(KINDS)):
                self._add(queue, f"{queue}-{index}", kind)

    def _manage_jobs(self):
        actions = [self._cancel, self._retry, self._retry_all, self._redrive, self._redrive_all]
        for action in self._rng.sample(actions, len(actions)):
            time.sleep(self._rng.uniform(0, 0.5))
            for queue in WORKERS:
                try:
                    action(queue)
                except grpc.RpcError as error:
                    # The broker may refuse, and an earlier action may have deleted the dead letter.
                    refusals = (grpc.StatusCode.FAILED_PRECONDITION, grpc.StatusCode.NOT_FOUND)
                    if error.code() not in refusals:
                        raise

    def _cancel(self, queue):
        for job in self._pick(queue, types.JOB_STATE_ACTIVE, types.JOB_STATE_DELAYED):
            if job.policy.attempt_timeout_ms:
                # Naming a job that has timed out would force its group to continue.
                self._call("CancelJobs", filter={"queue": queue, "labels": dict(job.labels)})
            else:
                self._call("CancelJob", job_id=job.job_id)

    def _retry(self, queue):
        for job in self._pick(queue, types.JOB_STATE_FAILED, types.JOB_STATE_CANCELLED):
            self._call("RetryJob", job_id=job.job_id)

    def _retry_all(self, queue):
        self._call("RetryJobs", filter={"queue": queue, "states": [types.JOB_STATE_FAILED]})

    def _redrive(self, queue):
        for letter in self._pick(f"{queue}-dead", types.JOB_STATE_WAITING):
            self._call("RedriveJob", job_id=letter.job_id)

    def _redrive_all(self, queue):
        self._call("RedriveJobs", filter={"queue": f"{queue}-dead"})

    def _add(self, queue, group, kind, **plan):
        position = next(self._positions)
        policy = {
            "lease_ms": LEASE_S * 1_000,
            "max_attempts": 1 if kind == "fails" else 3,
            "attempt_timeout_ms": 300 if kind == "times out" else 0,
        }
        job = {
            "queue": queue,
            "name": "work",
            "group_id": group,
            "data": json.dumps({"position": position, "kind": kind, **plan}).encode(),
            "labels": {"position": str(position)},
            "policy": policy,
        }
        self._call("AddJob", job=job)
        return position

    def _pick(self, queue, *states):
        """Return a list of one random job in these states, or an empty list."""
        jobs = self._list(queue, *states)
        return self._rng.sample(jobs, min(1, len(jobs)))

    def _list(self, queue, *states):
        job_filter = {"queue": queue, "states": states}
        page = self._call("ListJobs", filter=job_filter, page_size=500, view=types.JOB_VIEW_FULL)
        assert not page.next_page_token
        return list(page.jobs)

    def _await_idle(self):
        def unfinished():
            return [job.job_id for queue in WORKERS for job in self._list(queue, *UNFINISHED)]

        wait_until(unfinished, [], timeout=120, interval=0.3)

    def _jobs_with_expired_leases(self):
        """Return the positions of the jobs whose workers were silent for longer than the lease."""
        expired = set()
        for queue in WORKERS:
            for listed in self._list(queue):
                job = self._call("GetJob", job_id=listed.job_id, view=types.JOB_VIEW_FULL).job
                if any(
                    attempt.outcome == types.ATTEMPT_OUTCOME_STALLED for attempt in job.attempts
                ):
                    expired.add(int(job.labels["position"]))
        return expired

    def _start_worker(self, queue):
        env = environment(
            ANVILMQ_URL=self._broker.url, LEDGER=str(self._ledger), CLIENT_DIRECTORY=str(CLIENT)
        )
        with (self._directory / f"{queue}.log").open("ab") as log:
            worker = subprocess.Popen(WORKERS[queue], env=env, stdout=log, stderr=log)
        self._workers[queue] = self.enter_context(worker)
        self.callback(worker.kill)

    def _call(self, name, **fields):
        method = METHODS[name]
        request = GetMessageClass(method.input_type)(**fields)
        # A new channel does not inherit the backoff of an outage.
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        with grpc.insecure_channel(self._broker.url, options) as channel:
            call = channel.unary_unary(f"/{method.containing_service.full_name}/{name}")
            response = call(request.SerializeToString(), timeout=60, wait_for_ready=True)
        return GetMessageClass(method.output_type).FromString(response)
