"""Follow the Kubernetes tutorials on the test cluster."""

import shutil
import signal
import subprocess
import sys
from pathlib import Path

import httpx

from tests.e2e.cli.commands import Running
from tests.e2e.docs import snippets
from tools.cluster import laptop, lifecycle, settings

PAGE = "docs/tutorial/kubernetes.md"
PIPELINE_PAGE = "docs/tutorial/pipeline.md"
_PROGRAMS = Path(sys.executable).parent


def follow(directory, namespace, image, programs=_PROGRAMS):
    """Run each step after the installation, with a local image in place of BusyBox.

    `programs` is the directory of the kubectl plugin.
    """
    _open_dashboard(programs, run_page(PAGE, directory, namespace, image, programs))


def run_page(page, directory, namespace, image, programs=_PROGRAMS):
    """Run a tutorial from its second section on, and return the kubeconfig file that it used."""
    kubeconfig = shutil.copy(settings.KUBECONFIG, directory / "kubeconfig")
    variables = directory / "variables.sh"
    variables.write_text(f"PATH={programs}:{settings.PROGRAMS / 'bin'}:$PATH\n")
    engine = laptop.environment(lifecycle.select_engine())
    environment = {name: value for name, value in engine.items() if name.startswith("CONTAINERS_")}
    environment |= {
        "KUBECONFIG": str(kubeconfig),
        "BASH_ENV": str(variables),
        "XDG_STATE_HOME": str(directory),
    }
    with snippets.Shell(directory, environment, timeout_s=300) as shell:
        shell.type(
            snippets.Command(f"kubectl config set-context --current --namespace={namespace}", "…")
        )
        for snippet in snippets.read(page, "## 2."):
            if snippet.title:
                shell.write(snippet._replace(text=snippet.text.replace("busybox:1.37", image)))
                continue
            for command in snippets.commands(snippet):
                # Each command has its own shell, so save the variables that it sets.
                name, is_assignment, _ = command.line.partition("=$(")
                save = f" && declare -p {name} >> {variables}" if is_assignment else ""
                shell.type(command._replace(line=command.line + save))
    return kubeconfig


def _open_dashboard(programs, kubeconfig):
    command = [programs / "kubectl-anvilmq", "dashboard", "--port=0", f"--kubeconfig={kubeconfig}"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with Running(
        subprocess.Popen(command, env=settings.environment(), text=True, **pipes)
    ) as dashboard:
        page = httpx.get(
            dashboard.read_line("stdout"), follow_redirects=True, trust_env=False, timeout=60
        )
        assert "flowtemplate-export" in page.text
        assert dashboard.stop(signal.SIGINT).code == 0
