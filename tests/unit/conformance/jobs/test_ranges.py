"""The options that the "ranges" feature adds for reading part of a list."""

from anvilmq_broker.domain.state import State
from tests.unit.gateway.samples import node


async def test_skipping_continues_across_scan_limits(api):
    job_ids = [(await api.add(priority=index % 2))[0] for index in range(12)]
    request = {
        "filter": {"queue": "q", "priority": 1},
        "oldest_first": True,
        "scan_limit": 5,
        "page_size": 2,
    }
    first = await api.call("ListJobs", **request, skip=3)
    second = await api.call(
        "ListJobs", **request, skip=3 - first.skipped, page_token=first.next_page_token
    )
    assert (first.skipped, list(first.jobs), second.skipped) == (2, [], 1)
    assert [job.job_id for job in second.jobs] == [job_ids[7], job_ids[9]]


async def test_skipping_every_job_counts_those_that_are_due_before_a_time(api):
    job_ids = [(await api.add(delay_ms=delay_ms))[0] for delay_ms in (3_000, 1_000, 2_000)]
    due = {
        "queue": "q",
        "states": [State.DELAYED],
        "due_before_at_ms": (await api.job(job_ids[0])).due_at_ms,
    }
    page = await api.call("ListJobs", filter=due, skip=100)
    assert (page.skipped, list(page.jobs), page.next_page_token) == (2, [], "")


async def test_log_lines_can_be_skipped_and_counted(api):
    (job_id,) = await api.add()
    await api.call(
        "AppendJobLogs",
        job_id=job_id,
        without_lease=True,
        lines=[{"line": line} for line in "abcd"],
    )
    page = await api.call("ListJobLogs", job_id=job_id, skip=1, page_size=2)
    assert ([line.line for line in page.lines], page.total) == (["b", "c"], 4)


async def test_payloads_and_results_can_be_omitted(api):
    flow = await api.call("AddFlow", root=node(node()))
    await api.settle(*await api.claim(), result=b"7")
    (child,) = (await api.call("GetChildrenValues", job_id=flow.flow_id, omit_values=True)).children
    assert (child.state, child.value) == (State.COMPLETED, b"")
    jobs = (await api.call("ListJobs", view="JOB_VIEW_FULL", omit_payloads=True)).jobs
    assert [(job.data, job.result, job.policy.max_attempts) for job in jobs] == [(b"", b"", 3)] * 2
