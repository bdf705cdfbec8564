"""The /demand endpoint meets the contract of KEDA's metrics-api scaler.

KEDA sends a GET request to `url`, treats any status other than 200 as an error, and reads a number
from the JSON body at `valueLocation`. The workload is active if that number is above zero, and gets
one replica per `targetValue`.
"""

import json
import math
import re
from urllib.error import HTTPError
from urllib.parse import urlsplit

import pytest
import yaml

from anvilmq_broker.app import settings
from anvilmq_broker.app.demand import DemandEndpoint
from anvilmq_broker.app.replica import Replica
from anvilmq_operator.render import names
from tests.e2e.cli.commands import Commands
from tests.support.broker_process import BrokerProcess
from tools.cluster.settings import ROOT

EXAMPLE = yaml.safe_load((ROOT / "examples/keda.yaml").read_text())
METADATA = EXAMPLE["spec"]["triggers"][0]["metadata"]
URL = urlsplit(METADATA["url"])


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as running:
        yield running


def replicas(broker):
    value = json.loads(broker.get(f"{URL.path}?{URL.query}"))[METADATA["valueLocation"]]
    return math.ceil(value / float(METADATA["targetValue"]))


def test_example_names_the_brokers_service_and_matches_the_guide():
    assert (URL.hostname, URL.port) == (f"{names.HEADLESS}.shop.svc", names.HTTP_PORT)
    assert all(isinstance(value, str) for value in METADATA.values())
    guide = (ROOT / "docs/howto/worker-pools.md").read_text()
    assert yaml.safe_load(re.findall(r"```yaml\n(.*?)```", guide, re.DOTALL)[-1]) == EXAMPLE


def test_example_scales_from_zero_and_back_across_an_engine_restart(broker, tmp_path):
    commands = Commands(broker.url, tmp_path)
    assert replicas(broker) == 0
    for queue in ["reports"] * 5 + ["mail"]:
        assert commands.run("add", queue, "send").code == 0
    assert replicas(broker) == 2
    assert json.loads(broker.get("/demand?queue=reports,mail&queue=mail")) == {
        "demand": 6,
        "runnable": 6,
        "active": 0,
    }
    assert 'anvilmq_restarts_total{process="engine"} 0' in broker.get("/metrics")
    broker.kill("engine")
    broker.wait_gone_and_back(("engine",))
    assert replicas(broker) == 2
    assert commands.run("queue", "pause", "reports").code == 0
    assert replicas(broker) == 0


@pytest.mark.parametrize(
    "query",
    ["", "queue=", "queue=a%20b", "queue=%ff", "queue=a&qeue=b", "queue=a,b,c,d,e,f,g,h,i,j,k"],
)
def test_invalid_request_is_an_error_rather_than_zero(broker, query):
    with pytest.raises(HTTPError) as caught:
        broker.get(f"/demand?{query}")
    with caught.value as response:
        assert response.code == 400
        assert b"queue" in response.read()


async def test_unavailable_engine_is_an_error_rather_than_zero():
    replica = Replica(settings.read(["--auth", "none"], {}), children={}, startup_errors={})
    status, _ = await DemandEndpoint(replica.demand).get("queue=reports")
    assert status == 503
