"""The kubectl plugin with a real TLS broker and a fake kubectl. The Kubernetes tests use the real
kubectl.
"""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from tests.e2e.cli.commands import Commands, Running
from tests.e2e.kubernetes.waiting import wait_until
from tests.support import certificates, scripts
from tests.support.broker_process import BrokerProcess

HOST = "anvilmq.shop.svc"
PAIR = certificates.self_signed("anvilmq", HOST)
ADMIN_TOKEN, APP_TOKEN, REVIEWER_TOKEN = "a" * 32, "b" * 32, "c" * 32
BINDING = {"uri": f"anvilmqs://{HOST}:50051", "host": HOST, "port": "50051", "token": APP_TOKEN}
BINDING["ca.crt"] = PAIR.certificate.decode()
REJECTED = {
    "conditions": [
        {"type": "Ready", "status": "False", "reason": "Invalid", "message": "spec.x is wrong"}
    ]
}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    directory = tmp_path_factory.mktemp("broker")
    tokens = [
        {
            "name": scopes[0],
            "token": token,
            "scopes": [{"scope": scope, "queues": ["*"]} for scope in scopes],
        }
        for token, scopes in (
            (ADMIN_TOKEN, ["read", "work"]),
            (APP_TOKEN, ["produce"]),
            (REVIEWER_TOKEN, ["produce", "read"]),
        )
    ]
    settings = {"ANVILMQ_AUTH": "token"}
    for name, content in {
        "TOKENS": json.dumps(tokens).encode(),
        "TLS_CERT": PAIR.certificate,
        "TLS_KEY": PAIR.key,
    }.items():
        (directory / name).write_bytes(content)
        settings[f"ANVILMQ_{name}_FILE"] = str(directory / name)
    with BrokerProcess(directory, settings=settings) as running:
        yield running


class Plugin:
    def __init__(self, broker, directory):
        self.directory = directory
        self.environment = Commands(broker.url, directory).environment
        self.environment |= {
            "PATH": str(directory),
            "TMPDIR": str(directory),
            "ANVILMQ_TOKEN": "ignored",
        }
        self.cluster = {
            "secret/anvilmq-binding": BINDING,
            "secret/anvilmq-admin": {"token": ADMIN_TOKEN},
            "pod/anvilmq-0": int(broker.url.rpartition(":")[2]),
        }
        source = Path(__file__).with_name("fake_kubectl.py").read_text()
        scripts.write_executable(directory / "kubectl", source)

    def start(self, arguments):
        (self.directory / "cluster.json").write_text(json.dumps(self.cluster))
        command = [Path(sys.executable).with_name("kubectl-anvilmq"), *arguments.split()]
        pipe = subprocess.PIPE
        return subprocess.Popen(
            command, cwd=self.directory, env=self.environment, stdout=pipe, stderr=pipe, text=True
        )

    def run(self, arguments, code=0):
        with self.start(arguments) as process:
            output = "".join(process.communicate())
        assert process.returncode == code, output
        return output

    def calls(self):
        return [
            json.loads(line) for line in (self.directory / "calls.jsonl").read_text().splitlines()
        ]

    def is_forwarding(self):
        return Path(f"/proc/{self.calls()[-1]['pid']}").exists()


@pytest.fixture
def plugin(broker, tmp_path):
    return Plugin(broker, tmp_path)


def test_cluster_options_reach_kubectl_from_any_position(plugin):
    plugin.run("--context=staging queue --as-group a top --count 1 -n shop --as-group b --prefix=n")
    for call in plugin.calls():
        assert {"--context=staging", "--namespace=shop", "--as-group=a", "--as-group=b"} <= set(
            call["arguments"]
        )
    assert not plugin.is_forwarding()


def test_audit_log_names_the_kubernetes_user_of_an_approval_and_a_denied_deletion(plugin, broker):
    plugin.cluster["secret/anvilmq-admin"] = {"token": REVIEWER_TOKEN}
    (plugin.directory / "flow.yaml").write_text(
        "steps: [{name: a, job: {queue: q, name: a}}, {name: gate, signal: {}}]"
    )
    flow_id = plugin.run("flow add flow.yaml").split()[0]
    plugin.run(f"flow approve {flow_id} gate")
    plugin.run(f"job rm {flow_id} --force", code=6)
    lines = [
        line
        for line in map(json.loads, broker.log.read_text().splitlines())
        if flow_id in str(line)
    ]
    assert [
        (line["token"], line["unverified_user"], line["method"], line["outcome"]) for line in lines
    ] == [
        ("produce", "ada@example.com", "FlowService/DecideApproval", "OK"),
        ("produce", "ada@example.com", "JobService/DeleteJob", "SCOPE_MISSING"),
    ]


def test_offline_commands_do_not_need_kubectl(plugin):
    (plugin.directory / "kubectl").unlink()
    assert plugin.run("-n shop version --client").startswith("client")
    assert plugin.run("job list --help").startswith("Usage: kubectl anvilmq job list")
    assert "kubectl was not found" in plugin.run("job list", code=2)


def test_application_token_is_used_if_the_admin_secret_is_forbidden(plugin):
    plugin.cluster["secret/anvilmq-admin"] = "Error from server (Forbidden): no access"
    output = plugin.run("doctor")
    assert "using the application token" in output
    assert "skipped  workers" in output
    assert APP_TOKEN not in output


def test_read_only_token_is_used_if_no_other_secret_is_allowed(plugin):
    forbidden = "Error from server (Forbidden): no access"
    plugin.cluster |= {"secret/anvilmq-admin": forbidden, "secret/anvilmq-binding": forbidden}
    plugin.cluster["secret/anvilmq-viewer"] = BINDING | {"token": ADMIN_TOKEN}
    assert "using the read-only token" in plugin.run("job list")
    assert len(plugin.calls()) == 3


def test_command_runs_kubectl_three_times(plugin):
    plugin.run("job list")
    assert [call["arguments"][0] for call in plugin.calls()] == ["auth", "get", "port-forward"]


def test_admin_secret_is_not_read_if_a_token_is_given(plugin):
    (plugin.directory / "token").write_text(ADMIN_TOKEN)
    plugin.run("job list --token-file token")
    assert "secret/anvilmq-admin" not in str(plugin.calls())


def test_user_who_cannot_read_any_token_is_told_which_role_to_ask_for(plugin):
    forbidden = "Error from server (Forbidden): no access"
    plugin.cluster |= {f"secret/anvilmq-{name}": forbidden for name in ("binding", "viewer")}
    assert "the ClusterRole anvilmq-job-viewer" in plugin.run("job list", code=5)


def test_doctor_gives_the_reason_why_the_broker_is_not_ready(plugin):
    ready = {
        "type": "Ready",
        "status": "False",
        "reason": "NodeNotReady",
        "message": "node n1 is not responding",
    }
    plugin.cluster |= {
        "brokers.anvilmq.io/default": {"status": {"conditions": [ready]}},
        "pod/anvilmq-0": "no route",
    }
    assert "failed   broker       NodeNotReady: node n1 is not responding" in plugin.run(
        "doctor", code=1
    )


def test_explicit_token_is_used_and_explicit_url_is_rejected(plugin, broker):
    (plugin.directory / "token").write_text("wrong")
    assert "failed   token" in plugin.run("doctor --token-file token", code=1)
    assert "--url" in plugin.run(f"job list --url {broker.url}", code=2)


@pytest.mark.parametrize(
    ("resource", "value", "message"),
    [
        ("secret/anvilmq-binding", None, "no broker is deployed in namespace 'shop'"),
        ("secret/anvilmq-binding", "login expired", "login expired"),
        (
            "secret/anvilmq-binding",
            BINDING | {"host": "anvilmq.other.svc"},
            "certificate does not match",
        ),
        ("pod/anvilmq-0", "pod is not running", "pod is not running"),
    ],
)
def test_connection_error_names_its_cause(plugin, resource, value, message):
    plugin.cluster[resource] = value
    assert message in plugin.run("-n shop job list", code=5)


@pytest.mark.parametrize(
    ("command", "kind", "status", "message"),
    [
        (
            "schedule get",
            "JobScheduler",
            REJECTED,
            "JobScheduler 'report' is not ready: Invalid: spec.x is wrong",
        ),
        (
            "flow template get",
            "FlowTemplate",
            REJECTED,
            "FlowTemplate 'report' is not ready: Invalid: spec.x is wrong",
        ),
        (
            "schedule get",
            "JobScheduler",
            {},
            "JobScheduler 'report' is not ready: the operator has not applied it",
        ),
    ],
)
def test_a_resource_that_was_not_applied_is_not_reported_as_missing(
    plugin, command, kind, status, message
):
    plugin.cluster[f"{kind.lower()}s.anvilmq.io"] = [
        {"metadata": {"name": "report"}, "status": status}
    ]
    assert message in plugin.run(f"{command} report", code=3)
    assert "'reprot' not found" in plugin.run(f"{command} reprot", code=3)


def test_remedies_name_the_plugin_and_its_namespace(plugin):
    assert "`kubectl anvilmq --namespace=shop flow template apply`" in plugin.run(
        "-n shop flow template get x", code=3
    )


def test_a_broker_that_is_being_created_is_not_reported_as_missing(plugin):
    plugin.cluster["secret/anvilmq-binding"] = None
    plugin.cluster["brokers.anvilmq.io,jobschedulers.anvilmq.io,flowtemplates.anvilmq.io"] = [
        {"kind": "JobScheduler"}
    ]
    assert "the operator has not created it yet; try again" in plugin.run("job list", code=5)


@pytest.mark.parametrize("transport", ["grpcio", "grpclib"])
def test_forwarding_restarts_for_a_worker_and_ends_when_it_is_killed(plugin, broker, transport):
    plugin.environment["ANVILMQ_TRANSPORT"] = transport
    connected = 'anvilmq_workers{queue="demo",state="working"} 1'
    with Running(plugin.start("worker run shop:app")) as worker:
        assert "running shop:app" in worker.read_line("stderr")
        wait_until(lambda: connected in broker.get("/metrics"), "the worker connects")
        os.kill(plugin.calls()[-1]["pid"], signal.SIGTERM)
        ports = f"{plugin.cluster['pod/anvilmq-0']}:50051"
        wait_until(
            lambda: ports in plugin.calls()[-1]["arguments"], "forwarding restarts on the same port"
        )
    wait_until(lambda: not plugin.is_forwarding(), "forwarding stops")
    wait_until(lambda: connected not in broker.get("/metrics"), "the worker disconnects")


def test_dashboard_link_signs_in_through_the_tunnel(plugin):
    with Running(plugin.start("dashboard --port 0")) as running:
        page = httpx.get(
            running.read_line("stdout"), follow_redirects=True, trust_env=False, timeout=60
        )
        assert "<h1>Overview</h1>" in page.text
        assert running.stop(signal.SIGINT).code == 0
    assert not plugin.is_forwarding()
