"""The `add` command."""

import pytest

from anvilmq_proto.v1 import types_pb2 as types
from tests.support.rules import rule
from tests.unit.cli.broker import NOW_MS


def test_add_prints_only_the_job_id(shell, broker):
    result = shell.run("add mail send -d", '{"to": "a"}')
    (job,) = broker.jobs()
    assert result == (0, f"{job.job_id}\n", "")
    assert (job.queue, job.name, job.data) == ("mail", "send", b'{"to": "a"}')
    assert shell.run("add mail send -o json").json["state"] == "JOB_STATE_WAITING"


@rule("1.2")
def test_every_option_sets_its_field(shell, broker):
    flags = """--priority 0 --delay 1h30m --lifo --idempotency-key k --idempotency-mode release-on-finish --group-id g
        --label a=b --label c= --header traceparent=00 --expires-after 2d --max-attempts 5
        --backoff exponential:2s,max=1m,jitter=0 --lease 45s --attempt-timeout 0 --max-stalled 0 --max-starts 7
        --retain-completed 0 --retain-failed 1h --receipt-ttl 3d --content-type text/plain -d hello"""
    shell.run(f"add mail send {flags}")
    assert broker.requests("AddJob")[0].job == types.JobSpec(
        queue="mail",
        name="send",
        data=b"hello",
        content_type="text/plain",
        headers={"traceparent": "00"},
        labels={"a": "b", "c": ""},
        priority=0,
        delay_ms=5_400_000,
        lifo=True,
        idempotency_key="k",
        idempotency_mode=types.IDEMPOTENCY_MODE_RELEASE_ON_FINISH,
        group_id="g",
        expires_after_ms=172_800_000,
        policy=types.JobPolicy(
            max_attempts=5,
            backoff=types.Backoff(
                kind=types.BACKOFF_KIND_EXPONENTIAL, delay_ms=2_000, max_delay_ms=60_000, jitter=0.0
            ),
            lease_ms=45_000,
            attempt_timeout_ms=0,
            max_stalled=0,
            max_starts=7,
            retain_completed_ms=0,
            retain_failed_ms=3_600_000,
            receipt_ttl_ms=259_200_000,
        ),
    )


def test_timestamps_honour_their_offset(shell, broker):
    shell.run(
        "add",
        "q",
        "n",
        "--run-at",
        "2030-03-17T18:46:40+01:00",
        "--expires-at",
        "2030-03-17T17:46:41Z",
    )
    (request,) = broker.requests("AddJob")
    assert (request.job.run_at_ms, request.job.expires_at_ms) == (NOW_MS, NOW_MS + 1_000)


def test_payload_can_come_from_a_file_or_stdin(shell, broker, tmp_path):
    file = tmp_path / "p.json"
    file.write_bytes(b'{"from": "file"}\n')
    shell.run("add", "q", "n", "-d", f"@{file}")
    shell.run("add", "q", "n", "-d", "-", stdin='{"from": "stdin"}')
    shell.run("add", "q", "n", "-d", "-", "--content-type", "image/png", stdin=b"\x89PNG")
    shell.run("add", "q", "n")
    assert [request.job.data for request in broker.requests("AddJob")] == [
        b'{"from": "file"}\n',
        b'{"from": "stdin"}',
        b"\x89PNG",
        b"",
    ]


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("-d {", "--data: the value is not valid JSON"),
        ("-d @/nowhere/x.json", "--data: /nowhere/x.json cannot be read: No such file"),
        ("--delay 5", "--delay: "),
        ("--run-at soon", "--run-at: expected a time such as 2030-01-31T09:30:00Z"),
        ("--run-at 2030-01-31T09:30:00", "--run-at: '2030-01-31T09:30:00' has no time zone"),
        ("--label a", "--label: expected key=value"),
        ("--label a=1 --label a=2", "--label: 'a' is set twice with different values"),
        ("--backoff linear:1s", "--backoff: expected a value such as fixed:5s"),
        ("--backoff fixed:1s,max=2s", "--backoff: expected a value such as fixed:5s"),
        ("--backoff fixed:5", "--backoff: "),
        ("--backoff fixed:5s,jitter=2", "--backoff: "),
        ("--priority x", "'--priority'"),
        ("--priority 99999999999", "--priority: "),
        ("--idempotency-mode never", "'--idempotency-mode'"),
        ("--idempotency-key=", "--idempotency-key: is empty"),
        ("--expires-after 0", "--expires-after: "),
        ("--delay -5m", "--delay: "),
        ("--timeout 5", "--timeout: "),
        ("--log", "--log: requires --wait"),
        ("--what", "No such option '--what'"),
        ("extra", "unexpected extra argument"),
    ],
)
def test_invalid_option_gets_a_one_line_error(shell, broker, flags, message):
    result = shell.run("add", "q", "n", *flags.split())
    assert (result.code, result.out) == (2, "")
    assert result.err.startswith("error: ")
    assert result.err.count("\n") == 1
    assert message in result.err
    assert broker.calls == []


def test_usage_error_points_to_the_help(shell):
    assert shell.run("add", "q").err == "error: Missing argument 'NAME'; see anvilmq add --help\n"
    assert (
        shell.run("job", "lits").err
        == "error: No such command 'lits'. Did you mean 'list'?; see anvilmq job --help\n"
    )
    assert shell.run("job").err == "error: Missing command; see anvilmq job --help\n"


@pytest.mark.parametrize(
    "flags", ["--priority 9999999", "--lease 1ms", "--backoff fixed:30d", "--header A=b"]
)
def test_broker_error_names_the_option(shell, flags):
    result = shell.run(f"add q n {flags}")
    assert result.code == 2
    assert result.err.startswith(f"error: {flags.split()[0]}: ")
    assert "job." not in result.err
    assert result.err.endswith("(INVALID_FIELD)\n")


@rule("2.1")
def test_repeated_idempotency_key_returns_the_existing_job(shell):
    (job_id,) = shell.run("add q n --idempotency-key k").lines
    assert shell.run("add q n --idempotency-key k") == (
        0,
        f"{job_id}\n",
        f"job {job_id} already exists with this idempotency key\n",
    )
    assert shell.run("add q n --idempotency-key k -q").err == ""


def test_wait_prints_the_result_to_stdout_and_the_log_to_stderr(shell, broker):
    def work():
        lease = broker.claim()
        broker.log(lease, "half")
        broker.complete(lease)

    broker.before("WaitJob", work)
    result = shell.run("add mail send --wait --log")
    assert result == (
        0,
        '{"ok":true}\n',
        f"added {broker.jobs()[0].job_id}\n2030-03-17T17:46:40.000Z info [1] half\n",
    )


def test_wait_exits_with_1_if_the_job_fails(shell, broker):
    broker.before("WaitJob", lambda: broker.fail(broker.claim()))
    result = shell.run("add mail send --wait --max-attempts 1")
    assert result[:2] == (1, "")
    assert "ValueError: no such image" in result.err


@pytest.mark.parametrize(
    "arguments",
    [
        "add q caf\udce9",
        "add caf\udce9 name",
        "job list --queue caf\udce9",
        "job list --search caf\udce9",
        "job get caf\udce9",
        "queue pause caf\udce9",
        "schedule get caf\udce9",
    ],
)
def test_argument_that_is_not_utf8_gets_one_error(shell, broker, arguments):
    result = shell.run(arguments)

    assert (result.code, broker.jobs()) == (2, [])
    assert result.err == "error: 'caf\\xe9' is not valid UTF-8; pass it in that encoding\n"
