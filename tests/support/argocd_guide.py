"""Run the command in docs/howto/argocd.md on the test cluster."""

import re

from tools.cluster.commands import run
from tools.cluster.settings import ROOT


def add_health_checks(namespace):
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/howto/argocd.md").read_text(), re.DOTALL)
    (command,) = [block for block in blocks if "argocd-cm" in block]
    run(
        "bash",
        "-eo",
        "pipefail",
        "-c",
        command.replace("--namespace argocd", f"--namespace {namespace}"),
    )
