"""Unfinished flows that each have one kind of unavailable or incomplete result.

In each flow, the step `source` has finished, and the job of the step `last` is waiting in the queue
`last`.
"""

import base64

from tests.compatibility.broker import encode

UNAVAILABLE = "text/vnd.anvilmq.unavailable"
RESULTS = {
    "small": {"result": encode("small")},
    "large": {"result": encode("x" * 150_000)},
    "binary": {"result": "AP8A/w==", "result_content_type": "application/octet-stream"},
    "lost": {
        "result": base64.b64encode(b"the log was rotated").decode(),
        "result_content_type": UNAVAILABLE,
    },
}
"""Maps each job's payload to its result."""


def _job(payload):
    return {"job": {"queue": "results", "name": "produce", "data": encode(payload)}}


def _loop(first, second):
    return _job("$(item)") | {"for_each_json": f'["{first}", "{second}"]'}


NESTED = {
    "too-large": {"steps": [_job("large") | {"name": name} for name in ("first", "second")]},
    "partly-lost": {"steps": [_job(name) | {"name": name} for name in ("small", "lost")]},
    "undeclared": {
        "steps": [_job("small") | {"name": "never", "when": {"value_json": "1", "in_json": ["2"]}}],
        "result_json": '"$(steps.never.result)"',
    },
}
SOURCES = {
    "lost-job": _job("lost"),
    "binary-job": _job("binary"),
    "large-loop": _loop("large", "large"),
    "binary-loop": _loop("small", "binary"),
    "lost-loop": _loop("small", "lost"),
    **{f"{name}-template": {"template": {"name": name}} for name in NESTED},
}


def write(client):
    for name, graph in NESTED.items():
        client.call(
            "FlowTemplate/UpsertFlowTemplate", template={"name": name, "root": {"graph": graph}}
        )
    for name, source in SOURCES.items():
        steps = [
            source | {"name": "source"},
            {"name": "last", "job": {"queue": "last", "name": name}},
        ]
        client.call("Flow/AddFlow", root={"graph": {"name": name, "steps": steps}})
    outcomes = {encode(name): outcome for name, outcome in RESULTS.items()}
    while deliveries := client.claim("results"):
        client.settle(deliveries[0], **outcomes[deliveries[0]["data"]])
