"""`anvilmq try` shows exactly which steps its stubs replace."""

import re

import pytest

from tests.support import random_pipelines
from tests.support.manifests import resource, template
from tests.support.random_pipelines import Pipeline, without_indexes


@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(n, marks=pytest.mark.thorough) for n in range(6, 60))]
)
def test_reported_stubs_are_exactly_the_steps_that_send_no_request(run, server, seed):
    pipeline = Pipeline(seed, server)
    code = 2
    while code == 2:
        code, _, err = run(
            pipeline.manifests, *(f"--stub={pipeline.pattern()}=null" for _ in range(2))
        )
        assert code == 0 or re.match(
            r"error: --stub: (no step matches|step \S+ runs a template|.* more than once)", err
        )
    sent = {body["at"] for body in server.bodies}
    replaced = pipeline.jobs.keys() - sent
    random_pipelines.check_report(pipeline, err, "", sent)
    assert random_pipelines.started_as_stubs(err) == replaced
    assert marked_in_table(err) == set(map(without_indexes, replaced))


def marked_in_table(err):
    """Return the paths of the steps that the table marks as stubbed."""
    table = re.sub(r"\n {20,}", " ", err.partition("DETAILS\n")[2].partition("warning:")[0])
    marked = set()
    parents = []
    for indent, name, rest in re.findall(r"(?m)^( *)(\S+)(.*)$", table):
        parents[len(indent) // 2 :] = [name]
        path = ".".join(parents)
        if "stubbed: " in rest:
            marked |= {f"{path}.{inner}" for inner in rest.partition("stubbed: ")[2].split()}
        elif "stubbed" in rest:
            marked.add(path)
    return marked


def test_pattern_that_matches_the_name_of_the_template_still_applies_and_gets_a_warning(
    run, server
):
    manifests = [template(server.step("test"), server.step("deploy-eu"), name="deploy")]
    _, _, err = run(manifests, "--stub", "deploy*=null")
    assert server.paths == []
    assert (
        "warning: the stub 'deploy*' also replaces test, because it matches the name of the template"
        in err
    )
    assert re.search(r"(?m)^test +completed .* stubbed$", err)
    assert "warning" not in run(manifests, "--stub", "deploy/*=null")[2]


def test_stub_that_replaces_no_job_gets_a_warning(run, server):
    _, _, err = run([template(server.step("load", forEach=[0, 1]))], "--stub", "load.7=null")
    assert "stubbed for some items: load\n" in err
    assert "warning: the stub 'load.7' was not used" in err


def test_unused_stub_for_all_steps_gets_no_warning(run, server):
    assert (
        run([template(server.step("load"))], "--stub", "*=null", "--stub", "load=3", "--quiet")[2]
        == ""
    )


def test_name_of_a_step_leaves_a_nested_step_of_the_same_name_real(run, server):
    inner = template(server.step("charge", "inner"), name="invoice")
    outer = template(
        server.step("charge", "outer"), {"name": "customer", "template": {"name": "invoice"}}
    )
    _, _, err = run([inner, outer], "--stub", "charge=null")
    assert "stubbed: charge\nreal: customer.charge\n" in err
    assert server.paths == ["inner"]


@pytest.mark.parametrize(
    ("name", "root", "child"),
    [
        ("tree", "top", "leaf"),
        ("pipeline", "nested.top", "nested.top.leaf"),
        ("pipeline", "nested.tree", "*.tree.leaf"),
    ],
)
def test_stubs_apply_to_the_nodes_of_a_tree(run, name, root, child):
    nodes = [
        {"name": "top", "job": {"queue": "q", "name": "merge"}},
        {"name": "leaf", "parent": "top", "job": {"queue": "q", "name": "part"}},
    ]
    manifests = [
        resource("FlowTemplate", "tree", nodes=nodes),
        template({"name": "nested", "template": {"name": "tree"}}),
    ]
    code, out, err = run(manifests, "--name", name, "--stub", f"{root}=7", "--stub", f"{child}=1")
    assert code == 0, err
    assert "7" in out
