"""The README's manifests and outputs, and the request that starts its pipeline."""

import json

import yaml

from tests.e2e.docs import snippets

_BLOCKS = snippets.read("README.md")


def scheduler():
    return _manifest("JobScheduler")


def template():
    return _manifest("FlowTemplate")


def output_of(command):
    """Return what the README shows for a command that needs a cluster or a container engine."""
    (block,) = (block for block in _BLOCKS if block.text.startswith(f"$ {command}\n"))
    return snippets.commands(block)[0].output


def start_run(directory, url, token):
    """Start the pipeline with the HTTP guide's curl command on the server at this URL, and return
    the run's ID.
    """
    (line,) = (
        block.text
        for block in snippets.read("docs/howto/http.md")
        if "templates/import/runs" in block.text
    )
    line = line.strip().replace("https://jobs.example.com", url)
    line = line.replace("templates/import", "templates/count").replace(
        '{"day": "2030-01-31"}', "{}"
    )
    with snippets.Shell(directory, {"TOKEN": token}) as shell:
        shell.type(snippets.Command(f"{line} | tee run.json", '{"id":"…","existing":false}'))
    return json.loads((directory / "run.json").read_text())["id"]


def _manifest(kind):
    (text,) = (block.text for block in _BLOCKS if f"kind: {kind}" in block.text)
    return yaml.safe_load(text)
