"""`anvilmq worker exec` and `anvilmq worker http`, with a real broker, real commands and a real
HTTP server.
"""

import json
import os
import signal
import sys
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from anvilmq import Anvil, JobFailed, PayloadInvalid
from anvilmq.graphs import Graph
from anvilmq_proto.v1 import job_service_pb2, types_pb2
from tests.e2e.cli.commands import Commands
from tests.support.broker_process import free_ports
from tests.support.waiting import wait_until

AWKWARD = "--rm $(HOME) $$ \"double\" 'single' `date`\nsecond line é"
WAIT = "60s"
SCRIPT = r"""
case $ANVILMQ_JOB_NAME in
echo) cat ;;
details) echo "$ANVILMQ_JOB_ID $ANVILMQ_JOB_ATTEMPT/$ANVILMQ_JOB_MAX_ATTEMPTS $ANVILMQ_JOB_GROUP_ID token=$ANVILMQ_TOKEN" ;;
exit) echo first >&2; printf 'attempt %s' $ANVILMQ_JOB_ATTEMPT >&2; exit $(cat) ;;
flood) head -c 50000000 /dev/zero; head -c 50000000 /dev/zero >&2; echo >&2; seq 100000 >&2 ;;
shortened) output=$(head -c 300000 /dev/zero | tr '\0' '\033' && exit $(cat)) && printf %.40000s "$output" ;;
orphan) sleep 600 & echo $! ;;
stubborn) trap '' TERM; sleep 600 & echo $! >&2; wait ;;
esac
"""


class Server(BaseHTTPRequestHandler):
    """Responds as the job's name and payload ask."""

    def do_POST(self):
        payload = self.rfile.read(int(self.headers["Content-Length"]))
        name = self.headers["AnvilMQ-Job-Name"]
        reply = json.loads(payload) if name == "reply" else {}
        self.send_response(reply.get("status", 200))
        for header in reply.get("headers", {}).items():
            self.send_header(*header)
        self.end_headers()
        if name == "endless":
            with suppress(OSError):
                while True:
                    self.wfile.write(b"x" * 65_536)
        elif name == "headers":
            self.wfile.write(json.dumps(dict(self.headers)).encode())
        else:
            self.wfile.write(reply.get("body", "").encode() if reply else payload)

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def app(broker, tmp_path_factory):
    commands = Commands(broker.url, tmp_path_factory.mktemp("runners"))
    (commands.directory / "netrc").write_text("machine 127.0.0.1 login user password secret\n")
    commands.environment["NETRC"] = str(commands.directory / "netrc")
    commands.environment |= {"ANVILMQ_TOKEN": "secret-token", "no_proxy": "127.0.0.1"}
    (commands.directory / "headers.txt").write_bytes(
        b"\xef\xbb\xbfAuthorization: Bearer a:b\r\n\r\n"
    )
    with ThreadingHTTPServer(("127.0.0.1", 0), Server) as server:
        threading.Thread(target=server.serve_forever).start()
        url = f"http://127.0.0.1:{server.server_port}/tasks?key=secret"
        try:
            with (
                commands.start(
                    "worker",
                    "exec",
                    "--queues=exec",
                    "--permanent-exit-code=64",
                    "--",
                    "sh",
                    "-c",
                    SCRIPT,
                ),
                commands.start(
                    "worker",
                    "http",
                    "--queues=http",
                    "--header=@headers.txt",
                    "--retry-status=422",
                    url,
                ),
                Anvil(broker.url) as connection,
            ):
                yield connection
        finally:
            server.shutdown()


def stored(app, handle):
    request = job_service_pb2.GetJobRequest(job_id=handle.id, view=types_pb2.JOB_VIEW_FULL)
    return app.client.call(job_service_pb2.GetJobResponse, request).result().job


def log(app, handle):
    request = job_service_pb2.ListJobLogsRequest(job_id=handle.id, page_size=1000)
    return [
        line.line
        for line in app.client.call(job_service_pb2.ListJobLogsResponse, request).result().lines
    ]


def failed(app, handle):
    with pytest.raises(JobFailed):
        handle.result_sync(timeout=WAIT)
    return stored(app, handle)


def is_gone(pid):
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    return True


@pytest.mark.parametrize("queue", ["exec", "http"])
@pytest.mark.parametrize(
    ("payload", "result"),
    [
        ({"text": AWKWARD}, {"text": AWKWARD}),
        (AWKWARD.encode() + b"\n", AWKWARD),
        (b"[12345678901234567890123]\n", [12345678901234567890123]),
        (b"\xff", "\ufffd"),
        (b"", None),
    ],
)
def test_payload_arrives_unchanged_and_output_is_json_or_text(app, queue, payload, result):
    assert app.ref(queue, "echo").add_sync(payload).result_sync(timeout=WAIT) == result


def test_command_gets_the_job_details_but_not_the_token(app):
    # The command never reads this payload, which is larger than a pipe's buffer.
    handle = app.ref("exec", "details").add_sync("x" * 500_000, group_id="g 1", max_attempts=5)
    assert handle.result_sync(timeout=WAIT) == f"{handle.id} 1/5 g 1 token="


@pytest.mark.parametrize(("code", "attempts"), [(3, 2), (64, 1)])
def test_exit_code_fails_the_attempt_with_the_last_line_of_stderr(app, code, attempts):
    handle = app.ref("exec", "exit").add_sync(code, max_attempts=2)
    job = failed(app, handle)
    error = job.attempts[-1].error
    assert (job.attempt, error.message, error.stack) == (
        attempts,
        f"sh exited with code {code}: attempt {attempts}",
        "",
    )
    assert log(app, handle)[:2] == ["first", "attempt 1"]


def test_truncated_output_of_a_step_fails_its_reader(app):
    graph = Graph("download")
    graph.step(
        "read",
        app.ref("http", "echo"),
        graph.step("fetch", app.ref("http", "endless"), None).result,
    )
    with pytest.raises(JobFailed, match="not available, because the output exceeds 256 KiB"):
        app.add_flow_sync(graph).result_sync(timeout=WAIT)


@pytest.mark.parametrize(("queue", "name"), [("exec", "flood"), ("http", "endless")])
def test_huge_output_completes_the_job_but_fails_its_reader(app, queue, name):
    handle = app.ref(queue, name).add_sync(None)
    with pytest.raises(PayloadInvalid, match="not available, because the output exceeds 256 KiB"):
        handle.result_sync(timeout=WAIT)
    assert handle.state_sync() == "completed"
    *output, note = log(app, handle)
    assert note.startswith("the result is not available, because the output exceeds 256 KiB")
    if queue == "exec":
        assert (output[1:100], output[-1]) == ([str(number) for number in range(1, 100)], "100000")
        assert "lines were omitted" in output[100]


def test_command_that_shortens_its_own_output_has_a_result(app):
    """The character that starts a colour code takes six bytes in JSON, which is the worst case."""
    result = app.ref("exec", "shortened").add_sync(0).result_sync(timeout=WAIT)
    assert result == "\x1b" * 40_000


def test_command_that_shortens_its_own_output_runs_to_its_end_and_keeps_its_exit_code(app):
    """A pipe to `head` would kill the command early, and complete the job."""
    handle = app.ref("exec", "shortened").add_sync(3, max_attempts=1)
    with pytest.raises(JobFailed, match="sh exited with code 3"):
        handle.result_sync(timeout=WAIT)


def test_process_that_outlives_its_command_does_not_hold_up_the_job(app):
    pid = app.ref("exec", "orphan").add_sync(None).result_sync(timeout=WAIT)
    wait_until(lambda: is_gone(pid))


def test_cancelling_kills_a_command_that_ignores_sigterm_and_its_children(app):
    handle = app.ref("exec", "stubborn").add_sync(None)
    (pid,) = wait_until(lambda: log(app, handle))
    handle.cancel_sync()
    wait_until(lambda: is_gone(pid) and handle.state_sync() == "cancelled")


def test_request_has_the_job_details_and_only_the_configured_headers(app):
    headers = {"traceparent": "00-1-2-01", "authorization": "from the producer", "x-admin": "1"}
    handle = app.ref("http", "headers").add_sync(None, group_id="é 100%", headers=headers)
    sent = handle.result_sync(timeout=WAIT)
    assert (sent["AnvilMQ-Job-Id"], sent["AnvilMQ-Job-Group-Id"]) == (handle.id, "%C3%A9%20100%25")
    assert (sent["Authorization"], sent["traceparent"], sent["Content-Type"]) == (
        "Bearer a:b",
        "00-1-2-01",
        "application/json",
    )
    assert not {"x-admin", "authorization"} & sent.keys()


@pytest.mark.parametrize(
    ("status", "attempts"),
    [(302, 1), (400, 1), (404, 1), (403, 2), (408, 2), (425, 2), (422, 2), (503, 2)],
)
def test_only_transient_statuses_are_retried(app, status, attempts):
    reply = {
        "status": status,
        "headers": {"Retry-After": "0", "Location": "/other"},
        "body": "no\nluck",
    }
    job = failed(app, app.ref("http", "reply").add_sync(reply, max_attempts=2))
    assert job.attempt == attempts
    assert f" returned {status} " in job.finish_message
    assert job.finish_message.endswith("redirects are not followed" if status == 302 else "no luck")


@pytest.mark.parametrize(
    ("value", "delay_s"),
    [("3600", 3_600), ("Fri, 01 Jan 2100 00:00:00 GMT", 604_800), ("9" * 400, 604_800)],
    ids=range(3),
)
def test_retry_after_sets_the_delay(app, value, delay_s):
    handle = app.ref("http", "reply").add_sync({"status": 503, "headers": {"Retry-After": value}})
    wait_until(lambda: handle.state_sync() == "delayed")
    job = stored(app, handle)
    assert job.due_at_ms - job.attempts[0].ended_at_ms == delay_s * 1_000


def test_job_without_a_payload_sends_valid_json_and_large_headers_are_accepted(app):
    request = job_service_pb2.AddJobRequest(job=types_pb2.JobSpec(queue="http", name="echo"))
    job_id = app.client.call(job_service_pb2.AddJobResponse, request).result().job_id
    assert app.ref("http", "echo").handle(job_id).result_sync(timeout=WAIT) == {}
    reply = {"headers": {"Link": "x" * 20_000}, "body": "fine"}
    assert (
        app.ref("http", "reply").add_sync(reply, max_attempts=1).result_sync(timeout=WAIT) == "fine"
    )


def test_rate_limited_endpoint_receives_every_job_without_using_attempts(app, commands):
    """ANVILMQ_TEST_HTTP_JOBS=200 runs this at full size, which takes about a minute."""
    accepted, lock = [], threading.Lock()

    class Limited(Server):
        def do_PUT(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            with lock:
                now = time.monotonic()
                is_accepted = sum(now - at < 1 for at, _ in accepted) < 5
                if is_accepted:
                    accepted.append((now, self.headers["AnvilMQ-Job-Id"]))
            self.send_response(204 if is_accepted else 429)
            self.send_header("Retry-After", "1")
            self.end_headers()

    count = int(os.environ.get("ANVILMQ_TEST_HTTP_JOBS", "15"))
    handles = [
        app.ref("limited", "notify").add_sync(number, max_attempts=1) for number in range(count)
    ]
    commands.environment["no_proxy"] = "127.0.0.1"
    with ThreadingHTTPServer(("127.0.0.1", 0), Limited) as server:
        threading.Thread(target=server.serve_forever).start()
        url = f"http://127.0.0.1:{server.server_port}/"
        try:
            with commands.start(
                "worker", "http", "--queues=limited", "--method=PUT", "--request-timeout=1m", url
            ):
                for handle in handles:
                    handle.result_sync(timeout="100s")
        finally:
            server.shutdown()
    assert sorted(job_id for _, job_id in accepted) == [handle.id for handle in handles]


def test_unreachable_url_fails_with_its_cause_and_other_names_are_released(app, commands):
    commands.environment["no_proxy"] = "127.0.0.1"
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with commands.start(
        "worker", "http", "--queues=closed", "--job=known", f"http://user:password@{address}/"
    ) as worker:
        other = app.ref("closed", "other").add_sync(None)
        job = failed(app, app.ref("closed", "known").add_sync(None, max_attempts=1))
        assert (
            job.finish_message == f"HandlerFailed: POST http://{address} failed: connection refused"
        )
        wait_until(
            lambda: any("no handler" in item.error.message for item in stored(app, other).attempts)
        )
        result = worker.stop(signal.SIGTERM)
    assert result.code == 0
    assert "password" not in result.err
    assert "Traceback" not in result.err


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (
            ["exec", "--queues=q", "--", "./missing.sh"],
            "COMMAND: './missing.sh' is not an executable file",
        ),
        (["exec", "--queues=a b", "--", sys.executable], "--queues: 'a b' is not a valid name"),
        (["http", "--queues=q", "localhost:8000"], "URL: expected a URL such as"),
        (["http", "--queues=q", "-H", "@-", "http://localhost"], "--header: stdin is empty"),
        (
            ["http", "--queues=q", "-H", "secret", "http://localhost"],
            "--header: a header has no colon",
        ),
        (
            ["http", "--queues=q", "-H", "A: b\nC: d", "http://localhost"],
            "--header: the value of header A contains",
        ),
    ],
)
def test_invalid_arguments_are_rejected_before_the_worker_starts(commands, arguments, text):
    result = commands.run("worker", *arguments)
    assert result.code == 2
    assert text in result.err
