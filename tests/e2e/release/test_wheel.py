"""pip installs AnvilMQ from a file and from Git, and the README's example runs on the oldest and
newest Python.
"""

import os
import re
import shutil
import subprocess

import pytest

from tests.e2e.docs import readme, snippets
from tests.e2e.docs.snippets import Command, Shell
from tests.support.broker_process import free_ports
from tools import release
from tools.cluster import packages, settings
from tools.cluster.commands import run

PYTHONS = re.findall(r"Python :: (3\.\d+)", "\n".join(release.PROJECT["classifiers"]))
COMMIT = run("git", "rev-parse", "HEAD").strip()
SOURCES = {
    "file": f"{release.WHEEL}[local,dashboard]",
    # Older versions of pip reject a URL without a host.
    "git": f"anvilmq[local,dashboard] @ git+file://localhost{settings.ROOT}@{COMMIT}",
}


def find_python(version):
    """Return an interpreter from the PATH, or else install one from conda-forge."""
    path = shutil.which(f"python{version}")
    if (
        path
        and subprocess.run(
            [path, "-c", "import ensurepip"], capture_output=True, check=False
        ).returncode
        == 0
    ):
        return path
    prefix = settings.CACHE / f"python{version}"
    packages.install_from_conda(prefix, f"python={version}")
    return prefix / "bin/python"


@pytest.mark.timeout(900)
@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("python", [PYTHONS[0], PYTHONS[-1]])
def test_readme_example_runs(python, source, tmp_path):
    programs = tmp_path / "venv/bin"
    run(find_python(python), "-m", "venv", programs.parent)
    run(programs / "pip", "install", "--no-compile", SOURCES[source])

    grpc, http, api = (f"127.0.0.1:{port}" for port in free_ports(3))
    environment = {
        "PATH": f"{programs}{os.pathsep}{os.defpath}",
        "PYTHONPATH": "",
        "ANVILMQ_URL": grpc,
    }
    with Shell(tmp_path, environment) as shell:
        shell.type(
            Command(
                "python --version && anvilmq --version",
                f"Python {python}.…\nanvilmq {release.VERSION}",
            )
        )
        shell.type(
            Command(
                "python -c 'import anvilmq, anvilmq_dashboard; print(anvilmq.__file__)'",
                f"{tmp_path}/…",
            )
        )
        for snippet in snippets.read("README.md"):
            if snippet.language in ("python", "yaml") and snippet.title:
                shell.write(snippet)
            elif snippet.language == "console" and snippet.title:
                shell.follow(snippets.with_ports(snippet, grpc, http, api))
                shell.type(
                    Command("anvilmq queue list --timeout=50s", "…")
                )  # The CLI retries until the broker is ready.
            elif snippet.language == "console":
                shell.follow(snippets.with_ports(snippet, grpc, http, api))
        shell.type(
            Command("anvilmq job list --state=completed --output=json", "…JOB_STATE_COMPLETED…")
        )
        shell.type(Command("anvilmq try hello.yaml --stub hello=1 --quiet", "1"))
        (tmp_path / "count.yaml").write_text(readme.PIPELINE)
        shell.type(
            Command(
                """anvilmq try count.yaml --stub 'write={"rows": 1}' --stub check=2 --quiet""",
                '{"check":2}',
            )
        )
