"""Each extra works when it is installed alone, with both its oldest and its newest dependencies."""

import http.server
import subprocess
import sys
import threading
import tomllib
from pathlib import Path

import pytest

from tests.e2e.docs import snippets
from tests.e2e.docs.snippets import ROOT, Command, Shell, Snippet
from tests.e2e.kubernetes.waiting import wait_until
from tests.support import postgres, seaweedfs
from tests.support.broker_process import BrokerProcess, free_ports

pytestmark = pytest.mark.timeout(900)

EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
COMPANIONS = {"celery": ["sqlalchemy"], "local": ["pytest"], "opentelemetry": ["opentelemetry-sdk"]}
"""The other packages that an extra's page tells the reader to install."""
PAGES = {
    "sdk": ("retries.md", "", "## Control"),
    "broker": ("back-up-and-restore.md", "", None),
    "celery": ("migrate-from-celery.md", "", "## Keep your results"),
    "django": ("web-servers.md", "## Django", "### Use Django's tasks"),
    "django-tasks": ("web-servers.md", "## Django", "### Test a Django project"),
    "local": ("try-a-pipeline.md", "", None),
    "opentelemetry": ("middleware.md", "## OpenTelemetry", "## Sentry"),
    "sentry": ("middleware.md", "## Sentry", None),
    "sqlalchemy": ("outbox.md", "", None),
}
"""The page with each extra's example, and the headings at which the example starts and ends."""
BUSY_PRODUCER = """
from anvilmq import Anvil
from anvilmq._producer import direct_adds

direct_adds.BUSY_FRAMES = 0
app = Anvil()
direct, count = app.client.adds._direct, 0
while direct._is_supported and count < 100:
    app.ref("busy", "job").add_sync(0)
    count += direct._stream is not None and direct._stream.is_ready
print("direct" if count == 100 else "run test_direct_adds.py on this grpcio, and then extend direct.TESTED_VERSIONS")
"""


def uv(*arguments):
    subprocess.run(
        [Path(sys.executable).with_name("uv"), "--quiet", *arguments], cwd=ROOT, check=True
    )


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    directory = tmp_path_factory.mktemp("wheel")
    uv(
        "build",
        "--wheel",
        "--no-build-isolation",
        "--python",
        sys.executable,
        "--out-dir",
        directory,
    )
    return next(directory.glob("*.whl"))


def install(wheel, directory, extra, resolution):
    python, pins = directory / "bin/python", directory / "pins.txt"
    uv("venv", "--python", sys.executable, directory)
    options = [
        "--python",
        python,
        "--only-binary=grpcio,msgspec,pyyaml,uvloop,watchfiles,aiohttp,psycopg-binary",
    ]
    selection = ["--resolution", resolution, *([] if extra == "sdk" else ["--extra", extra])]
    uv("pip", "compile", "pyproject.toml", *options, *selection, "--output-file", pins)
    uv("pip", "install", *options, wheel, "--requirement", pins, *COMPANIONS.get(extra, ()))
    return python


@pytest.mark.parametrize("age", ["oldest", "newest"])
@pytest.mark.parametrize("extra", ["sdk", *EXTRAS])
def test_extra_runs_its_example(wheel, tmp_path, extra, age):
    python = install(
        wheel, tmp_path / "venv", extra, "lowest-direct" if age == "oldest" else "highest"
    )
    broker = BrokerProcess(tmp_path)
    if extra in ("broker", "postgres", "s3"):
        broker.python = str(python)
    (project := tmp_path / "project").mkdir()
    shell = Shell(project, {"ANVILMQ_URL": broker.url, "PATH": f"{python.parent}:/usr/bin:/bin"})
    if extra not in PAGES:
        globals()[f"check_{extra}"](shell, broker)
        return
    page, start, end = PAGES[extra]
    blocks = snippets.read(f"docs/howto/{page}", start, end)
    assert any(block.language == "console" for block in blocks)
    with broker, shell:
        for block in blocks:
            shell.follow(block)
        if extra == "sdk":
            shell.write(Snippet("python", "busy.py", BUSY_PRODUCER))
            shell.type(Command("python busy.py", "direct"))


def check_dashboard(shell, broker):
    with broker, shell:
        shell.type(Command("anvilmq add mail welcome", "…"))
        shell.leave_running("anvilmq dashboard --port 0 > dashboard.log 2>&1")
        wait = "until url=$(grep -om1 'http://[^ ;]*' dashboard.log); do sleep 0.2; done"
        read = "import sys, urllib.request as r; print(r.build_opener(r.ProxyHandler({}), r.HTTPCookieProcessor()).open(sys.argv[1]).read())"
        shell.type(Command(f'{wait}; python -c "{read}" "$url"', "…mail has no worker…"))


def check_http(shell, broker):
    bodies = []

    class Endpoint(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            bodies.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(204)
            self.end_headers()

    with broker, shell, http.server.HTTPServer(("127.0.0.1", 0), Endpoint) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        shell.leave_running(
            f"env no_proxy=127.0.0.1 anvilmq worker http --queues hooks http://127.0.0.1:{server.server_port}/"
        )
        shell.type(Command("anvilmq job wait $(anvilmq add hooks warm-cache -d 7 -o name)", "…"))
        wait_until(lambda: bodies == [b"7"], "the endpoint receives the payload")


def check_operator(shell, broker):
    """The operator needs a cluster, on which `make e2e-cluster` tests it."""
    modules = "import importlib, pkgutil, anvilmq_operator as o; [importlib.import_module(m.name) for m in pkgutil.walk_packages(o.__path__, o.__name__ + '.') if '__main__' not in m.name]"
    with shell:
        shell.type(
            Command(f'python -c "{modules}" && anvilmq-operator --help', "…anvilmq-operator…")
        )


def check_postgres(shell, broker):
    with postgres.server().schema() as url:
        broker.settings |= {"ANVILMQ_STORE": "postgres", "ANVILMQ_POSTGRES_URL": url}
        with broker, shell:
            shell.type(Command("anvilmq add mail welcome && anvilmq job list", "…welcome…"))


def check_s3(shell, broker):
    port, tls_port = free_ports(2)
    broker.settings |= seaweedfs.environment(port) | {
        "ANVILMQ_BACKUP_LOCATION": f"s3://{seaweedfs.BUCKET}/shop"
    }
    (directory := broker.directory / "s3").mkdir()
    with seaweedfs.serve(directory, port, tls_port), broker, shell:
        shell.type(Command("anvilmq admin backup", "s3://…"))
