"""The guide "Run without Kubernetes" works with its files below a temporary directory.

The tests need no root, so they start each unit's command themselves instead of through systemd.
"""

import configparser
import http.server
import json
import re
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.docs import snippets
from tests.e2e.docs.snippets import Command, Shell
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.broker_process import free_ports

GUIDE = "docs/howto/run-without-kubernetes.md"
BEFORE_MONITOR = "Then keep the monitor running"
WEBHOOK = "https://hooks.slack.com/services/T000/B000/XXXX"
DIRECTORIES = ("etc/anvilmq", "etc/systemd/system", "srv/shop", "var/lib/anvilmq-monitor")


@contextmanager
def chat():
    """Yield the URL of a webhook, and the list of the messages that it receives."""
    messages = []

    class Webhook(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            messages.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(204)
            self.end_headers()

    with http.server.HTTPServer(("127.0.0.1", 0), Webhook) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/", messages
        finally:
            server.shutdown()


def relocated(text, root):
    text = re.sub(r"(?<![\w/])/(etc|srv|var|mnt)/", rf"{root}/\1/", text)
    return text.replace("/opt/anvilmq/bin", str(Path(sys.executable).parent))


def service_command(root, name):
    """Return a unit's command, with its directory and its variables."""
    unit = configparser.ConfigParser(interpolation=None)
    text = (root / f"etc/systemd/system/{name}.service").read_text()
    unit.read_string(text.replace("\\\n", " "))
    service = unit["Service"]
    directory = service.get("WorkingDirectory", "/")
    variables = service.get("EnvironmentFile", "/dev/null")
    return f"env -C {directory} -u ANVILMQ_TOKEN $(cat {variables}) {service['ExecStart']}"


def follow(shell, root, webhook, blocks):
    for block in blocks:
        text = relocated(block.text, root).replace(WEBHOOK, webhook)
        moved = block._replace(title=relocated(block.title, root), text=text)
        if block.title:
            shell.write(moved)
        for command in snippets.commands(moved):
            if command.line.startswith("systemctl enable --now "):
                shell.leave_running(service_command(root, command.line.split()[-1]))
            elif command.line.startswith("export "):
                (root / "profile").write_text(command.line)
            else:
                shell.type(command)


def test_guide_works_as_written(tmp_path):
    for directory in DIRECTORIES:
        (tmp_path / directory).mkdir(parents=True)
    grpc, probes = (f"127.0.0.1:{port}" for port in free_ports(2))
    settings = {
        "ANVILMQ_GRPC_ADDRESS": grpc,
        "ANVILMQ_HTTP_ADDRESS": probes,
        "ANVILMQ_URL": grpc,
        "BASH_ENV": str(tmp_path / "profile"),
    }
    with chat() as (webhook, messages), Shell(tmp_path, settings) as shell:
        follow(shell, tmp_path, webhook, snippets.read(GUIDE, end=BEFORE_MONITOR))
        assert len(messages) == 1

        # The application's token can add a job, but cannot list the others.
        as_app = "env $(cat etc/anvilmq/app.env) anvilmq"
        shell.type(Command(f"""{as_app} add reports report -d '"txt"' --wait""", '"report.txt"'))
        shell.type(Command(f"! {as_app} job list", "…"))

        # The monitor reads the broker when it starts, so it reports this job at once.
        shell.type(Command("! anvilmq add reports report -d 7 --max-attempts 1 --wait", "…"))
        follow(shell, tmp_path, webhook, snippets.read(GUIDE, BEFORE_MONITOR))
        wait_until(lambda: len(messages) == 2, "the monitor sends a notice", 60)
        assert "reports" in messages[1]["text"]
