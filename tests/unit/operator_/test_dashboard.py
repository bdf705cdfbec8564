"""The objects that `spec.dashboard` creates."""

from anvilmq_operator import conditions
from anvilmq_operator.render import names as n
from anvilmq_operator.render.tokens import encoded
from tests.unit.operator_.builders import KEDA
from tests.unit.operator_.replicas import environment, roll_out, template

ENABLED = {"enabled": True}


async def test_dashboard_is_added_and_removed_without_restarting_the_broker(harness):
    policy = {"enabled": True, "from": [KEDA]}
    await harness.set_broker(networkPolicy=policy)
    await harness.broker_ready()
    before = set(harness.api.objects)
    harness.api.forget()
    await harness.set_broker(networkPolicy=policy, dashboard=ENABLED)
    roll_out(harness, n.DASHBOARD)
    status = await harness.broker_status()
    assert status["dashboard"] == {"url": "http://anvilmq-dashboard.shop.svc:8080", "ready": True}
    assert not n.SELECTOR.items() <= template(harness, n.DASHBOARD)["metadata"]["labels"].items()
    (rule,) = harness.api.get("NetworkPolicy", n.DASHBOARD)["spec"]["ingress"]
    assert rule["from"] == [{"podSelector": {}}, KEDA]

    await harness.set_broker(networkPolicy=policy)
    assert set(harness.api.objects) == before
    assert "dashboard" not in await harness.broker_status()
    assert "PATCH StatefulSet/anvilmq" not in harness.api.writes()


async def test_pod_gets_no_token_and_is_replaced_when_the_ca_changes(harness):
    templates = []
    for ca in ("first", "second"):
        harness.api.put("Secret", {"metadata": {"name": n.TLS}, "data": encoded({"ca.crt": ca})})
        await harness.set_broker(tls=ENABLED, dashboard=ENABLED)
        templates.append(template(harness, n.DASHBOARD))
    assert templates[0] != templates[1]
    assert environment(harness, n.DASHBOARD).keys() == {"ANVILMQ_URL", "ANVILMQ_CA_FILE"}
    (volume,) = templates[0]["spec"]["volumes"]
    assert [item["key"] for item in volume["secret"]["items"]] == ["ca.crt"]


async def test_api_reaches_the_pod_as_a_variable(ready):
    await ready.set_broker(dashboard=ENABLED | {"api": True})
    roll_out(ready, n.DASHBOARD)
    status = await ready.broker_status()
    assert (status["reason"], conditions.is_true(status, "Ready")) == ("Available", True)
    assert environment(ready, n.DASHBOARD)["ANVILMQ_DASHBOARD_API"] == "1"


async def test_log_url_reaches_the_pod_as_a_variable(ready):
    await ready.set_broker(dashboard=ENABLED | {"logUrl": "https://logs.test/?pod={pod}&q=$(HOME)"})
    assert (
        environment(ready, n.DASHBOARD)["ANVILMQ_DASHBOARD_LOG_URL"]
        == "https://logs.test/?pod={pod}&q=$$(HOME)"
    )


async def test_pod_has_the_documented_requests(harness):
    await harness.set_broker(dashboard=ENABLED)
    (container,) = template(harness, n.DASHBOARD)["spec"]["containers"]
    assert container["resources"]["requests"] == {"cpu": "50m", "memory": "96Mi"}


async def test_anonymous_access_is_passed_on_only_if_allowed(harness):
    for allowed in (False, True):
        await harness.set_broker(dashboard=ENABLED | {"allowAnonymous": allowed})
        assert (
            "--allow-anonymous" in template(harness, n.DASHBOARD)["spec"]["containers"][0]["args"]
        ) == allowed


async def test_pod_inherits_node_affinity_but_not_pod_affinity(harness):
    nodes = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []}}
    await harness.set_broker(
        dashboard=ENABLED, podTemplate={"affinity": nodes | {"podAntiAffinity": {}}}
    )
    assert template(harness, n.DASHBOARD)["spec"]["affinity"] == nodes
