"""The operator's name in a broker's audit log."""

import json

from anvilmq.admin import Admin
from anvilmq_operator.clients.rpc import Endpoint, GrpcConnect
from anvilmq_proto.v1.flow_template_service_pb2 import UpsertFlowTemplateRequest
from tests.support.broker_process import BrokerProcess

TEMPLATE = {"name": "import", "root": {"job": {"queue": "reports", "name": "load"}}}


async def test_change_through_the_operators_connection_names_the_operator(tmp_path):
    connect = GrpcConnect()
    with BrokerProcess(tmp_path) as broker:
        transport = connect(Endpoint(broker.url, token=""))
        await Admin(transport, timeout_s=60).upsert_flow_template(
            UpsertFlowTemplateRequest(template=TEMPLATE)
        )
        await transport.close()
    connect.close()

    lines = [
        line
        for line in map(json.loads, broker.log.read_text().splitlines())
        if line["event"] == "audit"
    ]
    assert [(line["method"], line["unverified_user"]) for line in lines] == [
        ("FlowTemplateService/UpsertFlowTemplate", "anvilmq-operator")
    ]
