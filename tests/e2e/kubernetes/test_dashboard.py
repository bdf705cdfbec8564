"""The dashboard of a Broker, in its own pod and through `kubectl anvilmq dashboard`."""

import base64
import re

import httpx
import pytest
from playwright.async_api import expect

from tests.e2e.dashboard.browsing import follow, press, shows
from tests.e2e.kubernetes import plugin, pools
from tests.e2e.kubernetes.plugin import anvilmq
from tests.e2e.kubernetes.resources import BINDING, BROKER, broker, resource
from tests.e2e.kubernetes.tls import tls_secret
from tests.support import chromium

pytestmark = pytest.mark.deployed

HOST = "jobs.example.com"


@pytest.mark.thorough
def test_dashboard_shows_queues_after_sign_in_and_is_removed_when_disabled(kubectl):
    enabled = {"enabled": True}
    proxy = {
        "basePath": "/q",
        "trustedProxies": ["127.0.0.0/8", "::1/128"],
        "tokenHeader": "X-Token",
    }
    manifest = broker(
        tls=enabled, networkPolicy=enabled, dashboard=enabled | proxy | {"allowedHosts": [HOST]}
    )
    kubectl.apply(tls_secret(kubectl.namespace), manifest)
    kubectl.wait("--for=condition=Ready", BROKER)
    kubectl.wait("--for=jsonpath={.status.dashboard.ready}=true", BROKER)
    kubectl.wait_for_reason(BROKER, "Done", "Reconciling")
    anvilmq(kubectl, "add invoices send")
    token = base64.b64decode(kubectl.get(BINDING)["data"]["token"]).decode()

    with kubectl.popen(
        "port-forward", "--address=127.0.0.1", "service/anvilmq-dashboard", ":8080"
    ) as tunnel:
        url = "http://" + re.search(r"127\.0\.0\.1:\d+", tunnel.stdout.readline())[0]
        with httpx.Client(
            base_url=f"{url}/q", headers={"Origin": url}, trust_env=False, timeout=60
        ) as browser:
            assert browser.get("/").headers["location"].startswith("/q/login")
            assert "invoices" in browser.get("/", headers={"X-Token": token}).text
            browser.cookies.clear()
            assert browser.get("/login", headers={"Host": HOST}).status_code == 200
            assert browser.get("/login", headers={"Host": f"other.{HOST}"}).status_code == 400
            assert browser.post("/login", data={"token": "wrong"}).status_code == 401
            assert browser.post("/login", data={"token": token}).status_code == 303
            assert "invoices" in browser.get("/").text

    kubectl.patch(BROKER, {"spec": {"dashboard": None}})
    kubectl.wait(
        "--for=delete",
        *(f"{kind}/anvilmq-dashboard" for kind in ("deployment", "service", "networkpolicy")),
    )


def pod_step(name, script, **fields):
    spec = {"securityContext": {"fsGroup": 65532}, "containers": [pools.container(script)]}
    job = {"pod": {"spec": spec}, "resultFrom": "LastLineText", "maxAttempts": 1}
    return {"name": name, "job": job, **fields}


@pytest.mark.thorough
async def test_failed_pipeline_of_a_resource_is_read_and_retried_in_a_browser(kubectl):
    download = pod_step("download", "echo row >> /workspace/rows")
    fails_once = "test -e /workspace/tried || { touch /workspace/tried; echo no route; exit 1; }"
    load = pod_step("load", f"{fails_once}; paste -s /workspace/rows", dependsOn=["download"])
    template = {"steps": [download, load], "workspace": {"size": "1Mi"}}
    nightly = {"schedule": "0 2 29 2 *", "flow": {"templateRef": {"name": "import"}}}
    kubectl.apply(
        resource("FlowTemplate", "import", template), resource("JobScheduler", "nightly", nightly)
    )
    kubectl.wait("--for=condition=Ready", "jobscheduler/nightly")

    expect.set_options(timeout=240_000)
    with plugin.start(kubectl, "dashboard --port=0") as command:
        try:
            async with chromium.launch() as browser:
                page = await browser.new_page()
                page.set_default_timeout(240_000)
                await page.goto(command.stdout.readline().strip())
                await page.get_by_role("link", name="Schedulers").click()
                await follow(page, "nightly")
                await shows(page, "#details", f"JobScheduler {kubectl.namespace}/nightly")
                await expect(page.get_by_role("button", name="Suspend")).to_have_count(0)

                await press(page, "Run now")
                await press(page, "Run scheduler")
                await follow(page, "Open the run")
                await shows(page, "#causes", "The flow failed")
                await shows(page, ".log", "no route")
                await shows(page, "#files", "workspace expire")

                await press(page, "Retry")
                await shows(page, "dialog", "These steps will run: load.")
                await press(page, "Retry flow")
                await shows(page, "#result", '"load": "row"')
        finally:
            command.terminate()
