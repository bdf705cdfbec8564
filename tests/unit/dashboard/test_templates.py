"""The pages of flow templates, and who can see and start them."""

import hashlib
import json
import re
from html import unescape

import pytest
import yaml

from anvilmq_broker.gateway.auth.tokens import Caller
from anvilmq_dashboard.presentation import template_steps
from anvilmq_operations.descriptions import flow_steps
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types
from tests.support import graphs
from tests.support.dashboard_site import text_of

MAIL = graphs.step("send", job={"queue": "mail"})
LEAF = {"job": {"queue": "mail", "name": "send"}}
SHAPES = {
    "graph": graphs.root(MAIL),
    "tree": types.FlowNode(**LEAF, children=[LEAF]),
    "one job": types.FlowNode(**LEAF),
}


async def sign_in_with(site, **grants):
    digest = hashlib.sha256(b"team-token").digest()
    site.callers[digest] = Caller("team", digest, grants)
    await site.sign_in("team")


async def runs_of(site, name):
    return (await site.admin.list_flows(flow_api.ListFlowsRequest(template=name))).roots


async def form_of(site, query):
    html = (await site.http.post(f"/edit/run?{query}")).text
    inputs = [
        dict(re.findall(r'(\w+)="([^"]*)"', tag)) for tag in re.findall(r"<input[^>]*>", html)
    ]
    return {field["name"]: unescape(field["value"]) for field in inputs}


@pytest.mark.parametrize("shape", SHAPES)
async def test_last_outcome_outlasts_its_run(site, shape):
    await site.store_template("notify", SHAPES[shape])
    assert "No runs are stored" in await site.read("/template?name=notify")
    for error, outcome in (("", "Completed"), ("Error: down", "Failed")):
        flow_id = await site.run_template("notify")
        for _ in range(1 + len(SHAPES[shape].children)):
            await site.work("mail", error=error)
        assert flow_id in (await site.http.get("/template?name=notify")).text
        assert "Run again" in await site.read(f"/flows/{flow_id}")
        await site.admin.delete_job(job_api.DeleteJobRequest(job_id=flow_id))
        assert re.search(f"notify {outcome} .* No stored runs", await site.read("/templates"))


async def test_template_is_drawn_with_the_dependencies_that_its_run_gets(site):
    await site.store_template("inner", SHAPES["graph"], parameters=[{"name": "to"}])
    root = graphs.root(
        graphs.step("a-1"),
        graphs.step("data", data={"x": "is $(steps.a-1.result.x)"}),
        graphs.step("literal", data="$$(steps.data.result)"),
        graphs.step("loop", "literal", for_each="$(steps.data.result)"),
        graphs.step("gate", signal=0, when=("$(steps.loop.state)", ["completed"])),
        graphs.step("nested", template="inner", data={"to": "$(steps.gate.result)"}),
        finally_steps=[graphs.step("tidy", data="$(steps.a-1.result?)")],
    )
    stored = await site.store_template("outer", root)
    run = (
        await site.admin.get_flow(flow_api.GetFlowRequest(job_id=await site.run_template("outer")))
    ).root
    drawn, actual = (
        [
            (step.name, set(step.after), step.stage, step.is_loop)
            for step in flow_steps.in_running_order(tree)
        ]
        for tree in (template_steps.unstarted(stored.root), run)
    )
    assert drawn == actual


def test_grid_marks_a_slow_step_and_keeps_a_removed_one():
    def run(**durations):
        jobs = [
            types.Job(
                node_key=name, state="JOB_STATE_COMPLETED", started_at_ms=1, finished_at_ms=1 + ms
            )
            for name, ms in durations.items()
        ]
        return flow_api.FlowTree(
            step={"kind": "STEP_KIND_ROOT"}, children=[{"job": job} for job in jobs]
        )

    load, old = template_steps.grid(
        [], [run(load=30_000), run(load=5_000), run(load=4_000, old=1)], 0
    )
    assert (load.slow_ms, [cell is None for cell in old.cells]) == (11_000, [True, True, False])


async def test_submitting_twice_starts_one_run_and_the_flows_are_filtered_by_template(site):
    for name in ("notify", "other"):
        await site.store_template(name, SHAPES["graph"])
    other, form = await site.run_template("other"), await form_of(site, "name=notify")
    locations = {
        (await site.http.post("/save/run?name=notify", data=form)).headers["location"]
        for _ in range(2)
    }
    [run] = await runs_of(site, "notify")
    assert locations == {f"/flows/{run.job_id}"}
    page = await site.read("/flows?template=notify")
    assert run.job_id in page
    assert other not in page


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("1e999", "Enter a whole number"),
        (str(2**53), "must be between"),
        ("2", "already started a run"),
    ],
)
async def test_form_explains_a_refusal_and_stays_open(site, text, message):
    root = graphs.root(graphs.step("send", data="$(params.n)", job={"queue": "mail"}))
    await site.store_template(
        "notify", root, parameters=[{"name": "n", "type": "PARAMETER_TYPE_INTEGER"}]
    )
    form = await form_of(site, "name=notify")
    await site.http.post("/save/run?name=notify", data=form | {"param-n": "1"})
    form = form if text == "2" else await form_of(site, "name=notify")
    page = text_of(await site.http.post("/save/run?name=notify", data=form | {"param-n": text}))
    assert message in page
    assert "Go back" in page
    assert len(await runs_of(site, "notify")) == 1


async def test_scheduled_run_is_repeated_with_its_own_date(site):
    root = graphs.root(graphs.step("send", data="$(params.day)", job={"queue": "mail"}))
    await site.store_template("daily", root, parameters=[{"name": "day"}])
    spec = {
        "schedule": {"cron": "0 2 1 1 *"},
        "flow": {"template": "daily", "parameters_json": '{"day":"$(run.date)"}'},
    }
    await site.admin.upsert_scheduler(
        scheduler_api.UpsertSchedulerRequest(scheduler={"name": "nightly", "spec": spec})
    )
    await site.admin.trigger_scheduler(scheduler_api.TriggerSchedulerRequest(name="nightly"))
    [job] = await site.claim("mail")
    assert (await form_of(site, f"name=daily&flow={job.flow_id}"))["param-day"] == json.loads(
        job.data
    )
    assert "nightly 0 2 1 1 *" in await site.read("/templates")
    html = (await site.http.get("/scheduler?name=nightly")).text
    assert 'href="/template?name=daily"' in html
    assert re.search(r'"Run time">\d', html)


async def test_token_needs_every_queue_of_a_template_including_nested_ones(site):
    await site.store_template("notify", SHAPES["graph"])
    await site.store_template("charge", graphs.root(graphs.step("pay", job={"queue": "billing"})))
    outer = graphs.root(MAIL, graphs.step("inner", "send", template="charge"))
    await site.store_template(
        "checkout", outer, parameters=[{"name": "card", "default_json": '""'}]
    )
    flow_id = await site.run_template("checkout", card="secret")

    await sign_in_with(site, read=["mail"], produce=["mail"])
    assert re.findall(r'id="template-(\w+)"', (await site.http.get("/templates")).text) == [
        "notify"
    ]
    assert (await site.http.get("/template?name=checkout")).status_code == 403
    assert "card" not in text_of(await site.http.post(f"/edit/run?name=notify&flow={flow_id}"))

    for grants, startable in (({"produce": ["mail"]}, ["notify"]), ({}, [])):
        await sign_in_with(site, read=["*"], **grants)
        for name in ("notify", "checkout"):
            assert ("Run…" in await site.read(f"/template?name={name}")) == (name in startable)
            assert (await site.http.post(f"/save/run?name={name}")).status_code == (
                303 if name in startable else 403
            )


@pytest.mark.parametrize("shape", ["graph", "tree"])
async def test_runs_are_told_apart_by_their_parameters(site, shape):
    await site.store_template(
        "notify", SHAPES[shape], parameters=[{"name": "account"}, {"name": "day"}]
    )
    flow_ids = [
        await site.run_template("notify", account="a" * 300, day=day) for day in ("<mon>", "tue")
    ]
    for path in ("/flows", "/template?name=notify"):
        page = await site.read(path)
        assert 'day="<mon>"' in page
        assert 'day="tue"' in page
    assert f'Parameters account "{"a" * 300}" day "<mon>"' in await site.read(
        f"/flows/{flow_ids[0]}"
    )


async def test_parameters_need_access_to_every_queue_of_the_run(site):
    root = types.FlowNode(**LEAF, children=[{"job": {"queue": "billing", "name": "charge"}}])
    await site.store_template("notify", root, parameters=[{"name": "card"}])
    flow_id = await site.run_template("notify", card="private")
    await sign_in_with(site, read=["mail"])
    page = await site.read("/flows")
    assert flow_id in page
    assert "private" not in page


async def test_template_page_shows_a_manifest_and_names_what_it_cannot_express(site):
    job = {
        "queue": "mail",
        "name": "send",
        "data": b'{"to":1}',
        "lifo": True,
        "policy": {"lease_ms": 5_000},
    }
    await site.store_template(
        "notify", types.FlowNode(graph={"name": "notify", "steps": [{"name": "a", "job": job}]})
    )
    text = unescape(
        re.search(
            r'id="yaml".*?<pre[^>]*>(.*?)</pre>',
            (await site.http.get("/template?name=notify")).text,
            re.DOTALL,
        )[1]
    )
    assert text.startswith("# A manifest has no field for these options of the template: lifo\n")
    assert yaml.safe_load(text)["spec"] == {
        "steps": [
            {
                "name": "a",
                "job": {"queue": "mail", "name": "send", "data": {"to": 1}, "leaseSeconds": 5},
            }
        ]
    }
