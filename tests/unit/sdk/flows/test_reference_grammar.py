"""A reference is treated alike in a step's data, in its pod and in the dashboard's picture of the
template.
"""

import msgspec
import pytest

from anvilmq_broker.domain.flows import graph
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import StepKind, StepOptions
from anvilmq_dashboard.presentation import template_steps
from anvilmq_manifests import convert, pod_references, specs

REFERENCES = {
    "$(steps.job.result)": ["job"],
    "$(steps.job.result?.a.0)": ["job"],
    "$(steps.job.state)": ["job"],
    "$(steps.loop.items)": ["loop"],
    "$(steps.job.result" + ".a" * 10 + ")": ["job"],
    "$(run.date)": [],
    "$(steps.job.result" + ".a" * 11 + ")": None,
    "$(steps.job.items)": None,
    "$(steps.job.output)": None,
    "$(steps.absent.result)": None,
    "$(steps.tidy.result)": None,
    "$(item)": None,
    "$(item?.a)": None,
    "$(flow.state)": None,
    "$(run.name)": None,
}
"""The dependencies that each reference gives an ordinary step, or None if that step cannot use it.
"""


def template(job):
    plain = {"queue": "q", "name": "n"}
    steps = [
        {"name": "job", "job": plain},
        {"name": "loop", "job": plain, "forEach": [1]},
        {"name": "user", "job": job},
    ]
    return msgspec.convert(
        {"steps": steps, "finally": [{"name": "tidy", "job": plain}]}, specs.TemplateSpec
    )


@pytest.mark.parametrize(("reference", "dependencies"), REFERENCES.items())
def test_data_pods_and_the_dashboard_agree(reference, dependencies):
    job = NewJob("q", "n")
    nodes = [
        NewNode(job, step=StepOptions(StepKind.ROOT, cleanup_steps=1)),
        NewNode(job, key="job", step=StepOptions(StepKind.JOB)),
        NewNode(job, key="loop", step=StepOptions(StepKind.FOR_EACH, for_each=b"[1]")),
        NewNode(
            NewJob("q", "n", data=msgspec.json.encode(reference)),
            key="user",
            step=StepOptions(StepKind.JOB),
        ),
        NewNode(job, key="tidy", step=StepOptions(StepKind.JOB, cleanup=True)),
    ]
    assert (graph.check(nodes, [], "root") is None) == (dependencies is not None)

    pod = {
        "spec": {"containers": [{"name": "main", "env": [{"name": "VALUE", "value": reference}]}]}
    }
    in_pod = template({"pod": pod})
    assert pod_references.plan(in_pod).reserved == (
        {} if dependencies is None else {"user": {reference: reference}}
    )

    for spec in (
        ()
        if dependencies is None
        else (in_pod, template({"queue": "q", "name": "n", "data": reference}))
    ):
        picture = template_steps.unstarted(convert.template("t", spec, msgspec.json.encode).root)
        assert picture.children[2].step.depends_on == dependencies
