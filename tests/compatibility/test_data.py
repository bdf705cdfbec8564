"""A data directory written by each released schema opens whole, and its unfinished work can be finished."""

import json
import subprocess
from collections import Counter

import pytest

from anvilmq_proto.v1.types_pb2 import JobState
from tests.compatibility.broker import BASELINE, HOUR_MS, RECORDED_AT_MS, encode, running

LEASE_END = "lease_expires_at_ms"


@pytest.fixture(params=["schema-1"])
def transcript(request, tmp_path):
    """Unpack a data directory into tmp_path, and return the calls that its release served from it."""
    subprocess.run(["tar", "-xzf", BASELINE / f"{request.param}.tar.gz", "-C", tmp_path], check=True)
    return [json.loads(line) for line in (BASELINE / f"{request.param}.jsonl").read_text().splitlines()]


def without_new_fields(actual, recorded):
    if isinstance(actual, dict) and isinstance(recorded, dict):
        # Leases follow the monotonic clock, which is not frozen, so only their presence can be compared.
        if "0" not in (actual.get(LEASE_END, "0"), recorded.get(LEASE_END, "0")):
            actual = actual | {LEASE_END: recorded[LEASE_END]}
        return {key: without_new_fields(value, recorded[key]) for key, value in actual.items() if key in recorded}
    if isinstance(actual, list) and len(actual) == len(recorded):
        return list(map(without_new_fields, actual, recorded))
    return actual


def test_reads_and_repeated_writes_return_the_recorded_responses(transcript, tmp_path):
    with running(tmp_path, RECORDED_AT_MS) as client:
        assert len({job["state"] for job in client.jobs()}) == 7
        for method, request, recorded in transcript:
            assert without_new_fields(client.call(method, **request), recorded) == recorded, (method, request)


def test_unfinished_work_runs_once_and_in_order(transcript, tmp_path):
    [active] = next(request["leases"] for method, request, _ in transcript if method == "Worker/RenewLeases")
    with running(tmp_path, RECORDED_AT_MS + 2 * HOUR_MS) as client:
        client.settle(active)
        ids = {job["name"]: job["job_id"] for job in client.jobs()}
        client.call("Job/RetryJob", job_id=ids["blocker"])

        def drain(queue):
            while deliveries := client.claim(queue):
                client.settle(deliveries[0], result=encode("new result"))
                yield deliveries[0]

        def names(queue):
            return [delivery["name"] for delivery in drain(queue)]

        assert names("order") == ["lifo", "first", "second", "delayed", "low"]
        assert names("flow") == ["right", "middle", "top"]
        assert names("blocked") == ["blocker", "parent"]
        assert names("keys") == ["singleton", "retained"]
        assert names("bulk") == ["one", "two"]
        assert {job["name"]: job["attempt"] for job in drain("work")} == {"retrying": 2, "released": 1}
        # One manual run and one tick were stored, and two ticks were missed while the broker was down.
        assert names("ticks") == ["hourly"] * 4
        assert [job["data"] for job in drain("reports") if job["name"] == "render"] == [encode("us"), encode("eu")]

        children = client.call("Flow/GetChildrenValues", job_id=ids["middle"])["children"]
        assert [child["value"] for child in children] == [encode("left result"), encode("new result")]
        assert Counter(job["finish_reason"].removeprefix("FINISH_REASON_") for job in client.jobs()) == {
            "COMPLETED": 27,
            "NON_RETRYABLE": 1,
            "CANCEL_REQUESTED": 1,
            "EXPIRED": 1,
        }


def test_stored_events_lead_to_the_state_of_each_job(transcript, tmp_path):
    with running(tmp_path, RECORDED_AT_MS) as client:
        latest = {event.job_id: (JobState.Name(event.state), event.flow_id) for event in client.events() if event.state}
        jobs = {job["job_id"]: (job["state"], job["flow_id"]) for job in client.jobs()}
    assert jobs
    assert {job_id: latest[job_id] for job_id in jobs} == jobs
