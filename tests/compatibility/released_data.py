"""Opens the data that each release recorded."""

import functools
import gzip
import json
import re
import subprocess
from collections import Counter
from types import SimpleNamespace

import psycopg
import pytest

from tests.compatibility.broker import BASELINE, HOUR_MS, RECORDED_AT_MS, encode, running
from tests.support import postgres

QUEUES_OF_SCHEMA_1 = {"order", "flow", "blocked", "keys", "bulk", "work", "ticks", "reports"}
LEASE_END = "lease_expires_at_ms"


def load_dump(name, url):
    """Load a plain pg_dump file into the URL's schema, without its psql commands and session
    settings.
    """
    sql = gzip.decompress((BASELINE / f"{name}.sql.gz").read_bytes()).decode()
    sql = re.sub(r"(?m)^(\\|SET |SELECT pg_catalog.set_config|CREATE SCHEMA ).*", "", sql)
    with psycopg.connect(url) as connection:
        connection.execute(re.sub(r"(?<=[ '])released\.", "", sql))


@pytest.fixture
def stored(request, tmp_path):
    """Unpack recorded data, and provide a way to open it and the calls that its release served from
    it.
    """
    name = request.param
    lines = (
        []
        if "-held" in name
        else gzip.decompress((BASELINE / f"{name}.jsonl.gz").read_bytes()).splitlines()
    )
    transcript = [json.loads(line) for line in lines]

    def opened_with(**settings):
        return SimpleNamespace(
            schema=int(name.split("-")[1]),
            transcript=transcript,
            location=settings.get("ANVILMQ_POSTGRES_URL", tmp_path / "data"),
            running=functools.partial(running, tmp_path, **settings),
        )

    if name.endswith("-postgres"):
        with postgres.server().schema() as url:
            load_dump(name, url)
            yield opened_with(ANVILMQ_STORE="postgres", ANVILMQ_POSTGRES_URL=url)
    else:
        subprocess.run(["tar", "-xzf", BASELINE / f"{name}.tar.gz", "-C", tmp_path], check=True)
        yield opened_with(
            **{"ANVILMQ_RESTORE_FROM": str(tmp_path / "backups"), "ANVILMQ_RESTORE_HOLD": "0"}
            if name.endswith("-backup")
            else {}
        )


def drain(client, queue):
    while deliveries := client.claim(queue):
        client.settle(deliveries[0], result=encode("new result"))
        yield deliveries[0]


def without_new_fields(actual, recorded):
    if isinstance(actual, dict) and isinstance(recorded, dict):
        # Leases follow the monotonic clock, which is not frozen, so only their presence can be
        # compared.
        if "0" not in (actual.get(LEASE_END, "0"), recorded.get(LEASE_END, "0")):
            actual = actual | {LEASE_END: recorded[LEASE_END]}
        return {
            key: without_new_fields(value, recorded[key])
            for key, value in actual.items()
            if key in recorded
        }
    if isinstance(actual, list) and len(actual) == len(recorded):
        return list(map(without_new_fields, actual, recorded, strict=True))
    return actual


def with_known_workers(recorded, served_queues):
    """Apply rule 1.25 to a response. Before 0.10, a restart forgot an active job's worker."""
    if isinstance(recorded, list):
        return [with_known_workers(value, served_queues) for value in recorded]
    if not isinstance(recorded, dict):
        return recorded
    corrected = {key: with_known_workers(value, served_queues) for key, value in recorded.items()}
    if recorded.get("queue") in served_queues:
        if "connected_workers" in recorded:
            corrected["connected_workers"] = 1
        if recorded.get("wait", {}).get("reason") == "WAIT_REASON_NO_WORKER":
            corrected["wait"]["reason"] = "WAIT_REASON_NEXT"
    return corrected


def without_links_to_ticks(recorded):
    """Apply rule 6.18 to a history. Before 0.11, a manual run was matched with a tick."""
    for run in recorded.get("manual_runs", ()):
        run["tick_at_ms"] = "0"
        run.pop("possible_tick_at_ms", None)
    return recorded


def with_unknown_ticks_merged(response):
    """Merge adjacent unknown ticks. Since 0.10, each one that waited at a backup has a record."""
    merged = []
    for tick in response["ticks"]:
        if merged and merged[-1]["outcome"] == tick["outcome"] == "TICK_OUTCOME_UNKNOWN":
            count = int(merged[-1]["count"]) + int(tick["count"])
            merged[-1] = merged[-1] | {"at_ms": tick["at_ms"], "count": str(count)}
        else:
            merged.append(tick)
    return response | {"ticks": merged}


def with_larger_default_count(recorded):
    """Apply rule 1.12 to a response. Before 0.11, every queue kept 10,000 jobs by default."""
    if isinstance(recorded, list):
        return [with_larger_default_count(value) for value in recorded]
    if not isinstance(recorded, dict):
        return recorded
    corrected = {key: with_larger_default_count(value) for key, value in recorded.items()}
    sets_time = "retain_completed_ms" in recorded.get("defaults", {})
    if recorded.get("max_completed") == "10000" and not sets_time:
        corrected["max_completed"] = "1000000"
    return corrected


def with_outlived_values(recorded):
    """Apply rules 1.12 and 1.17 to a response of 0.11 or older.

    It reported the default count of a queue with only a time, and the custom ID of a finished step
    after another job had taken it.
    """
    if isinstance(recorded, list):
        return [with_outlived_values(value) for value in recorded]
    if not isinstance(recorded, dict):
        return recorded
    corrected = {key: with_outlived_values(value) for key, value in recorded.items()}
    if recorded.get("queue") in ("time-only", "forever") and "config" in recorded:
        del corrected["config"]["max_completed"]
    if recorded.get("custom_id") == "invoice-7" and recorded.get("state") == "JOB_STATE_COMPLETED":
        corrected |= {"custom_id": "", "former_custom_id": "invoice-7"}
    return corrected


def with_earlier_update_policy(message):
    """Name the policy that a template had by default before 0.11, in a request or a response."""
    for template in message.get("templates", [message.get("template")]):
        if isinstance(template, dict) and template.get("update_policy") != "UPDATE_POLICY_NEW_RUNS":
            template["update_policy"] = "UPDATE_POLICY_ALL_RUNS"
    return message


def check_responses(client, stored):
    served_queues = [job["queue"] for job in client.jobs() if job["state"] == "JOB_STATE_ACTIVE"]
    for method, request, recorded in stored.transcript:
        expected = with_known_workers(recorded, served_queues)
        if stored.schema <= 49 and not method.startswith("Flow/"):
            expected = with_outlived_values(expected)
        if stored.schema < 49:
            expected = with_larger_default_count(without_links_to_ticks(expected))
        if stored.schema < 49 and method.startswith("FlowTemplate/"):
            request = with_earlier_update_policy(request)
            expected = with_earlier_update_policy(expected)
        response = client.call(method, **request)
        if method == "Scheduler/ListTicks":
            expected = with_unknown_ticks_merged(expected)
            response = with_unknown_ticks_merged(response)
        actual = without_new_fields(response, expected)
        assert actual == expected, (method, request)


def check_redrive(client):
    """Check that the two stored dead letters retry the jobs that they report."""
    failed = [job["job_id"] for job in client.jobs() if job["queue"] == "charges"]
    assert len(failed) == 2
    # The jobs are in a group, for which earlier releases recorded no failures (rule 3.9).
    client.call("Job/RedriveJobs", filter={"queue": "dead"}, include_overtaken=True)
    assert [delivery["job_id"] for delivery in drain(client, "charges")] == failed


def finish_and_check_work(stored):
    [active] = next(
        request["leases"]
        for method, request, _ in stored.transcript
        if method == "Worker/RenewLeases"
    )
    with stored.running(RECORDED_AT_MS + 2 * HOUR_MS) as client:
        client.settle(active)
        ids = {job["name"]: job["job_id"] for job in client.jobs()}
        client.call("Job/RetryJob", job_id=ids["blocker"])

        def names(queue):
            return [delivery["name"] for delivery in drain(client, queue)]

        assert names("order") == ["lifo", "first", "second", "delayed", "low"]
        assert names("flow") == ["right", "middle", "top"]
        assert names("blocked") == ["blocker", "parent"]
        assert names("keys") == ["singleton", "retained"]
        assert names("bulk") == ["one", "two"]
        assert {job["name"]: job["attempt"] for job in drain(client, "work")} == {
            "retrying": 2,
            "released": 1,
        }
        # One manual run and one tick were stored, and two ticks were missed while the broker was
        # down.
        assert names("ticks") == ["hourly"] * 4
        assert [job["data"] for job in drain(client, "reports") if job["name"] == "render"] == [
            encode("us"),
            encode("eu"),
        ]

        children = client.call("Flow/GetChildrenValues", job_id=ids["middle"])["children"]
        assert [child["value"] for child in children] == [
            encode("left result"),
            encode("new result"),
        ]
        jobs = [job for job in client.jobs() if job["queue"] in QUEUES_OF_SCHEMA_1]
        assert Counter(job["finish_reason"].removeprefix("FINISH_REASON_") for job in jobs) == {
            "COMPLETED": 27,
            "NON_RETRYABLE": 1,
            "CANCEL_REQUESTED": 1,
            "EXPIRED": 1,
        }
