"""The page of a graph."""

import itertools
import re

from anvilmq.tooling.flow_steps import FlowStep
from anvilmq_dashboard.presentation import step_graph
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from tests.support import graphs
from tests.support.dashboard_site import text_of
from tests.unit.dashboard.test_actions import confirm, post


def action(page, name):
    return re.search(rf'action="(/actions/{name}\?[^"]+)"', page.text)[1].replace("&amp;", "&")


async def test_a_step_can_be_approved_and_the_flow_retried_from_another(site):
    flow_id = await site.add_graph()
    page = await site.http.get(f"/flows/{flow_id}")
    text = text_of(page)
    assert all(part in text for part in ("publish ← list, repair, approve", "Skipped", "3/3 items", "Awaiting signal"))
    assert page.text.count('class="arrow"') == 7
    assert "/actions/retry-flow" not in page.text, "only an optional step has failed"

    await confirm(site, await post(site, action(page, "approve-step")))
    await site.work("sales")
    page = await site.http.get(f"/flows/{flow_id}")
    assert "Awaiting signal" not in text_of(page)

    await confirm(site, await post(site, action(page, "retry-step")))
    assert [job.name for job in await site.claim("sales")] == ["list"]


async def test_job_pages_explain_waiting_and_skipped_steps(site):
    flow = await site.admin.get_flow(flow_api.GetFlowRequest(job_id=await site.add_graph()))
    pages = {step.job.node_key: text_of(await site.http.get(f"/jobs/{step.job.job_id}")) for step in flow.root.children}
    assert "It is waiting for approve." in pages["publish"]
    assert "waiting for the signal approve" in pages["approve"]
    assert "Send signal" in pages["approve"]
    assert "Skipped" in pages["repair"]


async def test_a_large_graph_lists_every_step_without_a_drawing(site):
    root = graphs.root(graphs.step("loop", for_each=[0] * 100), *(graphs.step(f"s{n}") for n in range(800)))
    flow_id = (await site.admin.add_flow(flow_api.AddFlowRequest(root=root))).flow_id
    page = await site.http.get(f"/flows/{flow_id}")
    assert (page.text.count('id="step-'), 'id="graph"' in page.text) == (801, False)


def test_boxes_do_not_overlap_and_long_arrows_pass_beside_them():
    after = {"a": (), "b": ("a",), "c": ("a",), "d": ("a", "b", "removed")}
    steps = [
        FlowStep(name, flow_api.FlowTree(), after[name], stage) for name, stage in zip(after, (0, 1, 1, 2), strict=True)
    ]
    drawing = step_graph.lay_out(steps)
    for first, second in itertools.combinations(drawing.boxes, 2):
        assert abs(first.x - second.x) > step_graph.WIDTH or abs(first.y - second.y) > step_graph.HEIGHT
    (lane_y,) = [int(re.search(r"(\d+)H", arrow)[1]) for arrow in drawing.arrows if arrow.count("C") == 2]
    assert not any(box.y <= lane_y <= box.y + step_graph.HEIGHT for box in drawing.boxes if box.step.stage == 1)
