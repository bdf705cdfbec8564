"""The page of a graph."""

import itertools
import re
from html import unescape

from anvilmq_dashboard.presentation import step_graph
from anvilmq_operations.descriptions.flow_steps import FlowStep
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import flow_template_service_pb2 as template_api
from anvilmq_proto.v1.worker_service_pb2 import ReportProgressRequest
from tests.support import bundles, graphs
from tests.support.dashboard_site import text_of
from tests.unit.dashboard.forms import confirm, post, settle


def action(page, name, prefix="actions"):
    return re.search(rf'action="(/{prefix}/{name}\?[^"]+)"', page.text)[1].replace("&amp;", "&")


async def test_a_step_can_be_approved_and_the_flow_retried_from_another(site):
    flow_id = await site.add_graph()
    page = await site.http.get(f"/flows/{flow_id}")
    text = text_of(page)
    assert all(
        part in text
        for part in (
            "publish ← list, repair, approve",
            "Skipped",
            "3 completed",
            "Awaiting approval",
        )
    )
    assert page.text.count('class="arrow"') == 7
    assert "/actions/retry-flow" not in page.text, "only an optional step has failed"

    form = await post(site, action(page, "approval", "edit"))
    assert "Results of the steps before it convert" in text_of(form)
    invalid = await site.http.post(action(form, "approval", "save"), data={"value": "yes"})
    assert invalid.status_code == 400
    assert "not valid JSON" in invalid.text
    assert (
        "The step was approved"
        in (await site.http.post(action(form, "approval", "save"), data={"value": "1"})).text
    )
    late = await site.http.post(action(form, "rejection", "save"))
    assert late.status_code == 409
    assert "was already approved" in late.text
    await site.work("sales")
    page = await site.http.get(f"/flows/{flow_id}")
    assert "Awaiting approval" not in text_of(page)

    await confirm(site, await post(site, action(page, "retry-step")))
    assert [job.name for job in await site.claim("sales")] == ["list"]


async def test_retry_without_the_files_of_a_deleted_workspace_is_refused(site):
    root = graphs.root(graphs.step("build"), graphs.step("publish", "build"))
    flow_id = (await site.admin.add_flow(flow_api.AddFlowRequest(root=root))).flow_id
    for _ in range(2):
        (job,) = await site.claim(bundles.QUEUE)
        claim = '{"anvilmq.io/workspace": "uid"}'
        await site.admin.report_progress(
            ReportProgressRequest(
                job_id=job.job_id, lease_token=job.lease_token, progress_json=claim
            )
        )
        await settle(site, job, "COMPLETE")
    page = await site.http.get(f"/flows/{flow_id}")
    build, publish = re.findall(r'action="(/actions/retry-step\?[^"]+)"', unescape(page.text))
    refused = await site.http.post(publish)
    assert refused.status_code == 409
    assert "start a new run, or retry from step 'build'" in text_of(refused)
    assert await site.claim(bundles.QUEUE) == []
    await confirm(site, await post(site, build))
    assert [job.name for job in await site.claim(bundles.QUEUE)] == ["build"]


async def test_waiting_approvals_are_listed_and_a_rejection_is_recorded(site):
    flow_id, other = await site.add_graph(), await site.add_failed_flow(1, 2)
    filtered = await site.read("/flows?state=awaiting_approval")
    assert f"{flow_id} Awaiting approval" in filtered
    assert other not in filtered
    form = await post(site, action(await site.http.get("/approvals"), "approval", "edit"))
    await site.http.post(
        action(form, "rejection", "save"), data={"value": "not JSON", "reason": "<b>too risky"}
    )
    page = await site.http.get(f"/flows/{flow_id}")
    assert "&lt;b&gt;too risky" in page.text
    assert re.search(r"approve ← convert Rejected( by \w+)? (now|\w+ ago)", text_of(page))
    assert "Nothing is waiting for approval" in await site.read("/approvals")


async def test_a_loop_counts_its_items_and_names_them_by_value(site):
    page = await site.http.get(f"/flows/{await site.add_failed_loop(10)}")
    assert "6 completed, 4 failed" in text_of(page)
    assert text_of(page).count("albums/2030/") == 4
    items = await site.read(re.search(r'href="(/flows/\w+)">resize', page.text)[1])
    assert "[9] albums/2030/0009.jpg Completed" in items
    assert items.count("albums/2030/") == 10


async def test_nested_steps_are_listed_and_clean_up_can_be_stopped(site):
    flow_id = await site.add_rollout()
    page = await site.http.get(f"/flows/{flow_id}")
    assert all(
        part in text_of(page)
        for part in (
            f"{flow_id} Times out in",
            "staging Template region",
            "[0] eu-west",
            "unlock Clean-up",
        )
    )
    assert "regions.0.approve eu-west" in await site.read("/approvals")
    form = text_of(await post(site, action(page, "approval", "edit")))
    assert all(part in form for part in ("Item eu-west", "old-cache", "1.4.2"))

    await confirm(site, await post(site, action(page, "cancel-flow")))
    page = await site.http.get(f"/flows/{flow_id}")
    assert "Cleaning up" in text_of(page)
    assert "Clean-up times out in" in text_of(page)
    await confirm(site, await post(site, action(page, "stop-flow")))
    assert f"rollout Cancelled {flow_id}" in await site.read(f"/flows/{flow_id}")
    assert await site.claim("deploys") == []


async def test_job_pages_explain_waiting_and_skipped_steps(site):
    flow = await site.admin.get_flow(flow_api.GetFlowRequest(job_id=await site.add_graph()))
    pages = {
        step.job.node_key: text_of(await site.http.get(f"/jobs/{step.job.job_id}"))
        for step in flow.root.children
    }
    assert "It is waiting for approve." in pages["publish"]
    assert "waiting for the signal approve" in pages["approve"]
    assert "Review…" in pages["approve"]
    assert "Skipped" in pages["repair"]


async def test_a_large_graph_lists_every_step_without_a_drawing(site):
    root = graphs.root(
        graphs.step("loop", for_each=[0] * 100), *(graphs.step(f"s{n}") for n in range(800))
    )
    flow_id = (await site.admin.add_flow(flow_api.AddFlowRequest(root=root))).flow_id
    page = await site.http.get(f"/flows/{flow_id}")
    assert page.text.count('id="step-') == 801
    assert 'id="graph"' not in page.text


def test_boxes_do_not_overlap_and_long_arrows_pass_beside_them():
    after = {"a": (), "b": ("a",), "c": ("a",), "d": ("a", "b", "removed")}
    steps = [
        FlowStep(name, flow_api.FlowTree(), after[name], stage)
        for name, stage in zip(after, (0, 1, 1, 2), strict=True)
    ]
    drawing = step_graph.lay_out(steps)
    for first, second in itertools.combinations(drawing.boxes, 2):
        assert (
            abs(first.x - second.x) > step_graph.WIDTH
            or abs(first.y - second.y) > step_graph.HEIGHT
        )
    (lane_y,) = [
        int(re.search(r"(\d+)H", arrow)[1]) for arrow in drawing.arrows if arrow.count("C") == 2
    ]
    assert not any(
        box.y <= lane_y <= box.y + step_graph.HEIGHT for box in drawing.boxes if box.step.stage == 1
    )


async def test_waiting_run_shows_its_place_in_line_and_the_holder(site):
    template = {
        "name": "migrate",
        "root": graphs.root(graphs.step("schema")),
        "concurrency": {"name": "database"},
    }
    await site.admin.upsert_flow_template(template_api.UpsertFlowTemplateRequest(template=template))
    request = template_api.RunFlowTemplateRequest(template="migrate")
    holder, waiter = [(await site.admin.run_flow_template(request)).flow_id for _ in range(2)]
    for path in (f"/flows/{waiter}", f"/jobs/{waiter}"):
        page = await site.http.get(path)
        assert "waiting for a concurrency slot, and is number 1 in line" in text_of(page)
        assert f'href="/jobs/{holder}"' in page.text
    assert "1 at a time, shared as database" in await site.read("/template?name=migrate")
