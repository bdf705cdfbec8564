"""Follows the guide that adds a token to a Broker."""

import subprocess

from tests.e2e.docs import snippets
from tools.cluster import settings


def add_entry(kubectl, entry, directory):
    """Run the guide's commands, with an editor that appends a line to the file."""
    (block,) = snippets.read(
        "docs/howto/secure-the-broker.md", "### Add a token on Kubernetes", "## Rotate a token"
    )
    script = f"""
kubectl() {{ command kubectl --namespace={kubectl.namespace} "$@"; }}
append_entry() {{ echo '{entry}' >> "$1"; }}
EDITOR=append_entry
{block.text}"""
    subprocess.run(["bash", "-ec", script], cwd=directory, env=settings.environment(), check=True)
