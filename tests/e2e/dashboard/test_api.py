"""A web page cannot use the HTTP API of a development server, which needs no token."""

import pytest

from anvilmq_dashboard.local import serve_if_possible
from anvilmq_proto.v1.job_service_pb2 import ListJobsRequest
from tests.e2e.grpc.serving import call, serving
from tests.support.dashboard_site import api_client
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="session")

ATTEMPTS = [
    'url => fetch(url, {method: "POST", mode: "no-cors", body: "1", referrerPolicy: "no-referrer"})',
    'url => navigator.sendBeacon(url, "1")',
    """url => {
        const form = Object.assign(document.createElement("form"), {method: "POST", action: url, enctype: "text/plain"});
        document.body.appendChild(form).submit();
    }""",
]


async def test_page_cannot_add_a_job(browser, site):
    async with (
        serving() as broker,
        broker.channel() as channel,
        serve_if_possible(broker.address, pytest.fail, port=0) as url,
        await browser.new_context(bypass_csp=True) as context,
        api_client(url) as api,
    ):
        target = f"{url}api/v1/queues/q/jobs/from-page"
        # The first page has another origin, and the second has the same one.
        for origin in site.url, url:
            for attempt in ATTEMPTS:
                page, statuses = await context.new_page(), []
                network = await context.new_cdp_session(page)
                network.on(
                    "Network.responseReceivedExtraInfo",
                    lambda event, to=statuses: to.append(event["statusCode"]),
                )
                await network.send("Network.enable")
                await page.goto(f"{origin}healthz")
                await page.evaluate(
                    f"async url => {{ try {{ await ({attempt})(url) }} catch {{}} }}", target
                )
                await until(lambda statuses=statuses: 403 in statuses)
        await api.post("queues/q/jobs/from-program")
        listing = await call(channel, "JobService/ListJobs", ListJobsRequest())
    assert [job.name for job in listing.jobs] == ["from-program"]
