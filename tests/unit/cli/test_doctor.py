"""`anvilmq doctor` reports problems with the connection and the broker."""

import shlex
import socket
import socketserver
import ssl
import threading
from datetime import UTC, datetime, timedelta

import pytest

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.rpc.connection import Settings
from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.owners import Owner
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from anvilmq_broker.domain.messages.templates import RunTemplate, TemplateSpec, UpsertTemplate
from anvilmq_broker.engine.workers.leases import Leases
from anvilmq_broker.store import protocol
from anvilmq_broker.store.store import SqlStore
from anvilmq_cli.admin import gateway_checks
from anvilmq_cli.output.terminal import Terminal
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse, GetStorageInfoResponse
from tests.support import restores
from tests.support.bundles import new_job
from tests.support.certificates import self_signed
from tests.support.rules import rule
from tests.support.trees import flat, node
from tests.unit.cli.broker import NOW_MS, Broker
from tests.unit.cli.shell import Shell, Stream

OWNER = {"kind": "JobScheduler", "namespace": "shop", "name": "billing", "uid": "u1"}


def problems(shell, *arguments):
    result = shell.run("doctor -o json", *arguments)
    findings = result.json["checks"]
    assert result.code == any(finding["status"] == "failed" for finding in findings)
    return {
        finding["check"]: finding["detail"]
        for finding in findings
        if finding["status"] in {"warning", "failed"}
    }


def test_healthy_broker_has_no_problems(shell):
    assert problems(shell) == {}
    assert "ok clock in sync with the broker" in shell.run("doctor").lines


def test_only_queues_with_ready_jobs_need_a_worker(shell, broker):
    broker.add("mial")
    broker.add("later", delay_ms=60_000)
    broker.add("paused")
    shell.run("queue pause paused")
    broker.advance(1)
    assert problems(shell) == {
        "workers": "Queue mial has no worker. 1 job waiting for up to 1s.",
        "pauses": "Queue paused is paused. 1 job waiting for up to 1s.",
    }


def test_job_that_waits_for_its_worker_after_a_restart_is_a_warning_until_it_is_released(
    monkeypatch,
):
    start = Leases.start

    def start_with_a_period(leases, starts, now_ms):
        start(leases, starts, now_ms)
        for lease in leases:
            lease.restart_grace_ms = 30_000 if lease.queue == "reports" else 0

    monkeypatch.setattr(Leases, "start", start_with_a_period)
    with Broker() as broker:
        shell = Shell(broker)
        broker.add("mail")
        job_id = broker.add("reports")
        broker.claim("mail")
        broker.claim("reports")
        detail = f"jobs wait for workers that have not returned since the broker's restart: {job_id} in reports"
        assert problems(shell) == {"restart": detail}
        assert "Check these workers: w1." in shell.run("doctor").out
        assert "period ends in 30s" in shell.run("doctor").out
        broker.advance(31)
        assert "restart" not in problems(shell)


def test_approval_is_a_warning_after_seven_days_until_it_is_approved(shell, broker):
    steps = "steps: [{name: release, signal: {}}, {name: ship, dependsOn: [release], job: {queue: ci, name: ship}}]"
    flow_id = shell.run("flow add -", stdin=steps).out.strip()
    broker.advance(7 * 86_400 - 60)
    assert "approvals" not in problems(shell)
    broker.advance(60)
    assert (
        problems(shell)["approvals"]
        == f"Flow {flow_id} has had an unanswered approval for 7 days or more. The step release of flow has waited for 7d."
    )
    assert shell.run("doctor").code == 0
    shell.run("flow approve", flow_id, "release")
    assert "approvals" not in problems(shell)


def test_restores_hold_is_shown_until_the_remedy_is_applied(monkeypatch):
    restores.start_on_hold(monkeypatch)
    with Broker() as broker:
        shell, job_id = Shell(broker), broker.add()
        assert "on hold after a restore" in shell.run("job", "why", job_id).out
        assert "restore: on hold" in shell.run("version").out
        for command in ("queue list", "queue get mail", "schedule list"):
            assert "on hold after a restore" in shell.run(command).err
        result = shell.run("doctor")
        assert (result.code, result.out.split("`")[1]) == (1, "anvilmq admin resume")
        assert shell.run("admin resume").err.endswith("\nthe broker has resumed\n")
        assert shell.run("admin resume").err == "the broker was not on hold\n"
        broker.claim()
        assert problems(shell) == {}


@pytest.mark.parametrize(
    ("free_bytes", "status", "suggests_cleaning"),
    [(0, "failed", False), (99 << 20, "warning", True)],
)
def test_cleaning_is_suggested_only_while_the_disk_has_room_for_it(
    shell, monkeypatch, free_bytes, status, suggests_cleaning
):
    async def storage_info(*_):
        return GetStorageInfoResponse(database_bytes=1 << 30, disk_free_bytes=free_bytes)

    monkeypatch.setattr(Admin, "get_storage_info", storage_info)
    (finding,) = (
        check for check in shell.run("doctor -o json").json["checks"] if check["check"] == "storage"
    )
    assert finding["status"] == status
    assert ("queue clean" in finding["remedy"]) == suggests_cleaning


def test_full_disk_and_waiting_dead_letters_are_reported(shell, monkeypatch):
    async def storage_info(*_):
        sizes = {"database_bytes": 900 << 20, "disk_free_bytes": 100 << 20}
        return GetStorageInfoResponse(**sizes, disk_full=True, waiting_dead_letters=1_200)

    monkeypatch.setattr(Admin, "get_storage_info", storage_info)
    found = problems(shell)
    assert (
        found["storage"]
        == "The broker is out of disk space. Adds fail because the disk is full. 900 MiB are used, and 100 MiB are free."
    )
    assert "has yet to add the dead letters of 1,200 failed jobs" in found["letters"]
    assert "also empty the dead-letter queue" in shell.run("doctor").out


def test_writes_that_a_damaged_log_lost_are_reported(shell, broker, monkeypatch):
    now_ms = broker.call("GetServerInfo").now_at_ms

    async def storage_info(*_):
        sizes = {"database_bytes": 1 << 20, "disk_free_bytes": 1 << 40}
        return GetStorageInfoResponse(**sizes, lost_transactions=50, lost_writes_at_ms=now_ms)

    monkeypatch.setattr(Admin, "get_storage_info", storage_info)
    assert problems(shell)["writes"].startswith(
        "The broker has lost writes. A damaged write-ahead log lost at least 50 acknowledged transactions"
    )


def test_old_failures_that_were_deleted_for_space_are_reported(shell, broker, monkeypatch):
    first_at_ms = broker.call("GetServerInfo").now_at_ms - 7_200_000

    async def storage_info(*_):
        return GetStorageInfoResponse(
            deleted_failure_count=1_200,
            first_deleted_failure_at_ms=first_at_ms,
            deleted_failure_queues=["mail", "payouts"],
        )

    monkeypatch.setattr(Admin, "get_storage_info", storage_info)
    assert problems(shell)["failures"] == (
        "The broker has deleted 1,200 old failed jobs for space. They were deleted in the last 2h, from mail, payouts."
    )


def test_maintenance_mode_fails_until_the_remedy_is_applied(shell, broker):
    broker.call("SetMaintenance", enabled=True)
    result = shell.run("doctor")
    assert result.code == 1
    shell.run(result.out.split("`")[1].removeprefix("anvilmq"))
    assert problems(shell) == {}


@pytest.mark.parametrize("skew_ms", [-30_000, 30_000])
def test_clock_skew_is_reported(shell, broker, monkeypatch, skew_ms):
    now_ms = broker.now_ms()
    monkeypatch.setattr(broker, "now_ms", lambda: now_ms + skew_ms)
    assert problems(shell) == {"clock": "the broker's clock differs by 30s"}


def test_invalid_setting_is_reported_by_its_flag(shell):
    assert "--url" in problems(shell, "--url", "localhost:0")["settings"]


def test_name_is_resolved_only_without_a_proxy(shell, monkeypatch):
    def fail_lookup(*args, **kwargs):
        raise socket.gaierror(socket.EAI_NONAME, "unknown name")

    monkeypatch.setattr(socket, "getaddrinfo", fail_lookup)
    monkeypatch.setenv("ANVILMQ_URL", "broker.invalid")
    monkeypatch.setenv("grpc_proxy", "http://user:password@proxy.invalid")
    assert problems(shell) == {"proxy": "connections use the proxy in grpc_proxy"}
    monkeypatch.setenv("no_grpc_proxy", "other,.invalid")
    assert problems(shell) == {"dns": "cannot resolve broker.invalid: unknown name"}


def test_failing_schedule_is_reported(shell, broker, tmp_path):
    (tmp_path / "scheduler.yaml").write_text(
        "{apiVersion: anvilmq.io/v1alpha1, kind: JobScheduler, metadata: {name: digest},"
        " spec: {schedule: '@manual', jobTemplate: {queue: mail, name: send, maxAttempts: 1}}}"
    )
    assert shell.run("schedule apply scheduler.yaml").code == 0
    shell.run("schedule run digest")
    broker.fail(broker.claim())
    assert problems(shell) == {
        "schedules": "Scheduler digest is failing. The last run failed. ValueError: no such image.",
        "failed": "Queue mail has 1 failed job. The latest failure was at 2030-03-17T17:46:40.000Z.",
    }


def test_strict_fails_for_a_problem_but_not_for_a_pause(shell, broker):
    broker.add("paused")
    shell.run("queue pause paused")
    assert shell.run("doctor --strict").code == 0
    job_id = broker.add_failed()
    assert shell.run("doctor").code == 0
    assert shell.run("doctor --strict").code == 1
    shell.run("job rm", job_id)
    assert shell.run("doctor --strict").code == 0


def test_strict_fails_if_the_token_cannot_read_the_queues(shell, broker):
    broker.inject("ListQueues", errors.PermissionDenied("the token lacks the read scope"))
    assert shell.run("doctor --strict").code == 1


@pytest.mark.parametrize(
    ("storage", "check"),
    [
        (GetStorageInfoResponse(last_backup_error="the bucket is gone"), "backup"),
        (GetStorageInfoResponse(disk_full=True), "storage"),
        (GetStorageInfoResponse(database_bytes=1, disk_free_bytes=1), "storage"),
    ],
)
def test_storage_is_checked_although_the_token_cannot_read_the_queues(
    shell, broker, monkeypatch, storage, check
):
    async def get_storage_info(admin, request):
        return storage

    monkeypatch.setattr(Admin, "get_storage_info", get_storage_info)
    broker.inject("ListQueues", errors.PermissionDenied("the token lacks the read scope"))
    result = shell.run("doctor -o json")
    statuses = [(finding["check"], finding["status"]) for finding in result.json["checks"]]
    assert result.code == 1
    assert (check, "failed") in statuses
    assert ("workers", "skipped") in statuses


def test_json_has_each_field_of_a_problem(shell, broker):
    broker.add("mial")
    broker.advance(90)
    assert shell.run("doctor -o json").json["problems"] == [
        {
            "kind": "NoWorker",
            "subject": {"kind": "Queue", "name": "mial"},
            "since": "2030-03-17T17:46:40.000Z",
            "summary": "Queue mial has no worker",
            "cause": "1 job waiting for up to 1m30s.",
            "remedy": "Check the queue's name, or start a worker with `anvilmq worker run`. The waiting jobs then run.",
            "expected": False,
        }
    ]


def test_table_shows_ten_problems_of_a_kind_and_json_shows_all(shell, broker):
    for number in range(12):
        broker.add(f"queue-{number}")
    text = shell.run("doctor").out
    assert text.count("has no worker") == 10
    assert "2 more of the kind NoWorker" in text
    assert len(shell.run("doctor -o json").json["problems"]) == 12


def test_job_that_holds_a_group_is_named(shell, broker):
    holder = broker.add(group_id="alice", policy={"lease_ms": 3_600_000})
    broker.add(group_id="alice")
    broker.claim()
    broker.advance(299)
    assert "groups" not in problems(shell)
    broker.advance(1)
    assert (
        problems(shell)["groups"]
        == f"Queue mail has jobs waiting behind a group. Jobs of alice have waited 5m behind job {holder}."
    )


@pytest.mark.parametrize(
    ("days_left", "is_overdue", "status", "detail"),
    [
        (60, False, "ok", "tls expires in 60d"),
        (3, True, "warning", "tls expires in 3d"),
        (-2, True, "failed", "tls expired 2d ago"),
    ],
)
def test_certificate_is_reported_with_the_time_that_it_has_left(
    days_left, is_overdue, status, detail
):
    certificate = {
        "name": "tls",
        "expires_at_ms": (100 + days_left) * 86_400_000,
        "renewal_overdue": is_overdue,
    }
    info = GetServerInfoResponse(now_at_ms=100 * 86_400_000, certificates=[certificate])
    (finding,) = gateway_checks.check_certificates(info)
    assert finding.status == status
    assert finding.detail == detail


@pytest.mark.parametrize("setting", ["ca_file", "client_cert_file"])
@pytest.mark.parametrize(("days_left", "status"), [(90, "ok"), (1, "warning"), (-1, "warning")])
def test_certificate_that_doctor_connects_with_is_checked(tmp_path, setting, days_left, status):
    end = datetime(2030, 1, 1, tzinfo=UTC)
    path = tmp_path / "own.crt"
    pair = self_signed("own", "localhost", valid=(end - timedelta(days=365), end))
    path.write_bytes(pair.certificate)
    now_ms = int(end.timestamp() * 1_000) - days_left * 86_400_000
    settings = Settings(address="localhost:1", **{setting: path})
    (finding,) = gateway_checks.check_own_certificates(settings, now_ms)
    assert finding.status == status
    assert finding.detail.startswith(f"{path} expire")


@pytest.mark.parametrize(
    ("count", "peak_cpu", "remedies"),
    [(1, 0.5, []), (1, 0.9, ["Set ANVILMQ_GATEWAYS to 2"]), (4, 0.9, [])],
)
def test_busy_gateway_is_reported_if_more_would_help(count, peak_cpu, remedies):
    findings = gateway_checks.check_load(
        GetServerInfoResponse(gateway_count=count, gateway_peak_cpu=peak_cpu)
    )
    assert [finding.remedy.partition(".")[0] for finding in findings] == remedies


@pytest.fixture
def held(monkeypatch):
    """A broker on hold, whose backup has a job, a flow, a scheduler and a suspended one."""
    start = SqlStore.start

    def start_restored(store):
        start(store)
        spec = SchedulerSpec(every_ms=3_600_000, job=new_job("billing"))
        scheduler = UpsertScheduler("billing", spec, Owner(**OWNER, manager="operator"))
        batch = store.begin(NOW_MS - 120_000)
        paused = SchedulerSpec(every_ms=10_000, job=new_job("harm"), suspended=True)
        batch.apply([UpsertScheduler("harm", paused)], protocol.no_slot)
        batch.commit()
        batch = store.begin(NOW_MS - 60_000)
        batch.apply([AddJobs([new_job("mail")]), scheduler], protocol.no_slot)
        template = UpsertTemplate("migrate", TemplateSpec(flat(node("migrate", queue="db"))))
        batch.apply([template, RunTemplate("migrate")], protocol.no_slot)
        batch.commit()
        return restores.restore_in_place(store, NOW_MS)

    monkeypatch.setattr(SqlStore, "start", start_restored)
    with Broker() as broker:
        broker.advance(1)
        yield broker


def start_flow(broker):
    return broker.call("RunFlowTemplate", template="migrate", run_key="u2").flow_id


def is_held(broker):
    return bool(broker.call("GetServerInfo").restore_held_at_ms)


@rule("8.7")
@pytest.mark.parametrize("command", ["admin resume --dry-run", "doctor"])
def test_hold_shows_what_will_run_and_what_is_unknown(held, command):
    flow_id = start_flow(held)
    result = Shell(held).run(command)
    text = result.out + result.err
    assert "even if they have finished since the backup: 1 in mail, 1 in db" in text
    assert f"will run even if they have run before: migrate ({flow_id})" in text
    assert "recorded outcome" not in text
    assert "nothing is known of the work between the backup and the restore" in text
    assert result.code == (1 if command == "doctor" else 0)
    assert is_held(held)


@pytest.fixture
def in_namespace(monkeypatch):
    get_server_info = Admin.get_server_info

    async def with_namespace(*arguments, **options):
        info = await get_server_info(*arguments, **options)
        info.namespace = "shop"
        return info

    monkeypatch.setattr(Admin, "get_server_info", with_namespace)


@pytest.mark.usefixtures("in_namespace")
def test_hold_is_described_to_a_token_that_cannot_list_records(held):
    held.inject("ListRunRecords", errors.PermissionDenied("the token has only some queues"))
    assert "nothing is known of the work" in Shell(held).run("doctor").out


@rule("8.8")
@pytest.mark.usefixtures("in_namespace")
@pytest.mark.parametrize("is_kept", [False, True])
def test_hold_lists_the_runs_that_show_a_recorded_outcome(held, is_kept):
    outcome = {"flow_id": ids.encode(1_000, 99), "state": 5, "finished_at_ms": 2_000}
    for name, uid in (("schema", "old"), ("schema", "new"), ("unclaimed", "old")):
        record = {"namespace": "shop", "name": name, "uid": uid, "kept": is_kept} | outcome
        held.call("UpdateRunRecords", store=[record])
    text = Shell(held).run("admin resume --dry-run").err
    assert "and will not run: schema (completed at 1970-01-01T00:00:02.000Z)." in text


def test_hold_shows_a_suspension_that_has_ended_since_the_restore(held):
    assert "suspension" not in Shell(held).run("admin resume --dry-run").err
    held.call("SetSchedulerSuspended", name="harm", suspended=False)
    text = Shell(held).run("admin resume --dry-run").err
    assert "suspended at their last tick before the backup, but they will now fire: harm." in text
    assert Shell(held).run("admin resume", stdin="n\n", tty=True).code == 1


@pytest.mark.parametrize("command", ["admin resume --dry-run", "doctor"])
def test_remedies_use_the_program_that_the_user_ran(held, command, monkeypatch):
    defaults = Terminal.__init__.__kwdefaults__
    monkeypatch.setitem(defaults, "program", lambda: "kubectl anvilmq -n shop")
    result = Shell(held).run(command)
    assert "`kubectl anvilmq -n shop job cancel`" in result.out + result.err
    assert "`anvilmq " not in result.out + result.err


def test_only_a_terminal_is_asked_before_a_run_without_a_record(held):
    start_flow(held)
    assert Shell(held).run("admin resume", stdin="n\n", tty=True).code == 1
    assert is_held(held)
    assert Shell(held).run("admin resume").code == 0
    assert not is_held(held)


@pytest.mark.parametrize(("second_answer", "stays_held"), [("n", True), ("y", False)])
def test_resume_asks_once_more_about_a_run_that_arrives_during_the_question(
    held, monkeypatch, second_answer, stays_held
):
    answers = ["y", second_answer]
    arrivals = []

    def add_and_answer(_stream):
        arrivals.append(held.call("RunFlowTemplate", template="migrate").flow_id)
        return answers.pop(0)

    start_flow(held)
    monkeypatch.setattr(Stream, "readline", add_and_answer)
    result = Shell(held).run("admin resume", tty=True)
    assert arrivals[0] in result.err.partition("this has changed since the question")[2]
    assert is_held(held) == stays_held


@rule("8.9")
def test_doctor_lists_a_waiting_scheduler_until_its_remedy_removes_it(held):
    held.call("ReleaseDefinition", type=1, name="billing", owner=OWNER, await_resource=True)
    shell = Shell(held)
    shell.run("admin resume")

    def waiting():
        checks = shell.run("doctor -o json").json["checks"]
        return [check for check in checks if check["check"] == "waiting"]

    (finding,) = waiting()
    assert finding["detail"].endswith("billing is waiting for its resource, and does not fire")
    _, *words = shlex.split(finding["remedy"].split("`")[1])
    assert shell.run("", *words, stdin="y\n", tty=True).code == 0
    assert waiting() == []


def test_replaced_database_in_a_pod_is_named_with_its_size_and_a_command(shell, monkeypatch):
    async def get_storage_info(*_):
        return GetStorageInfoResponse(
            replaced_databases=["replaced/r1"], replaced_database_bytes={"replaced/r1": 3 << 20}
        )

    async def get_server_info(*_):
        return GetServerInfoResponse(namespace="shop")

    monkeypatch.setattr(Admin, "get_storage_info", get_storage_info)
    monkeypatch.setattr(Admin, "get_server_info", get_server_info)
    report = shell.run("doctor").out
    assert "replaced/r1 (3.0 MiB)" in report
    assert "`kubectl exec anvilmq-0 -n shop -c broker -- rm -r /data/replaced/r1`" in report


@pytest.fixture
def tls_server(tmp_path):
    """A server whose certificate expires a day after NOW_MS. Provides its URL and certificate."""
    now = datetime.fromtimestamp(NOW_MS // 1_000, UTC)
    pair = self_signed("own", "127.0.0.1", valid=(now - timedelta(365), now + timedelta(1)))
    (tmp_path / "server.pem").write_bytes(pair.key + pair.certificate)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    with socketserver.TCPServer(("127.0.0.1", 0), socketserver.BaseRequestHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"anvilmqs://127.0.0.1:{server.server_address[1]}", pair.certificate
        server.shutdown()
        thread.join()


def test_unrelated_authority_does_not_hide_the_expiry_of_the_brokers(shell, tls_server, tmp_path):
    url, certificate = tls_server
    valid = (datetime(2020, 1, 1, tzinfo=UTC), datetime(2040, 1, 1, tzinfo=UTC))
    bundle = tmp_path / "ca.crt"
    bundle.write_bytes(self_signed("other", "localhost", valid=valid).certificate + certificate)
    found = problems(shell, "--url", url, "--ca-file", str(bundle))
    assert found == {"certificate": f"{bundle} expires in 1d"}
