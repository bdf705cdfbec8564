"""The README's schedule and the pipeline guide's `count.yaml`, with their outputs and the request
that starts the pipeline.
"""

import json

import yaml

from tests.e2e.docs import snippets

_BLOCKS = [
    *snippets.read("README.md"),
    *snippets.read("docs/howto/pipelines.md", "## Pass files between steps", "## Clean up"),
]
SCHEDULE, PIPELINE = (block.text for block in _BLOCKS if block.language == "yaml")


def scheduler():
    return yaml.safe_load(SCHEDULE)


def template():
    return yaml.safe_load(PIPELINE)


def output_of(command):
    """Return the documented output of a command that needs a cluster or a container engine."""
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
