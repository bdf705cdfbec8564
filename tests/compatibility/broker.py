"""A real broker with a frozen wall clock, and a JSON client that depends only on the gRPC API."""

import base64
import importlib
import json
import re
from contextlib import contextmanager
from pathlib import Path

import grpc
from google.protobuf import json_format

from anvilmq_proto.v1.event_service_pb2 import WatchEventsRequest, WatchEventsResponse
from tests.support.broker_process import BrokerProcess

BASELINE = Path(__file__).parent / "baseline"
RECORDED_AT_MS = 1_790_000_000_000  # 2026-09-21T14:13:20Z
HOUR_MS = 3_600_000


class Client:
    def __init__(self, channel, url):
        self.url = url
        self._channel = channel

    def call(self, method, /, **request):
        """Call a unary method, such as "Job/AddJob", and return the response with its zero values
        included.
        """
        service, name = method.split("/")
        stem = re.sub(r"(?<!^)(?=[A-Z])", "_", service).lower()
        module = importlib.import_module(f"anvilmq_proto.v1.{stem}_service_pb2")
        message = json_format.ParseDict(request, getattr(module, f"{name}Request")())
        send = self._channel.unary_unary(f"/anvilmq.v1.{service}Service/{name}")
        response = getattr(module, f"{name}Response").FromString(
            send(message.SerializeToString(), timeout=30)
        )
        # The second argument includes zero values. Its name changed in protobuf 5.
        return json_format.MessageToDict(response, True, preserving_proto_field_name=True)

    def jobs(self):
        return self.call("Job/ListJobs", view="JOB_VIEW_FULL", page_size=1000, oldest_first=True)[
            "jobs"
        ]

    def events(self):
        """Return the first page of stored events."""
        request = WatchEventsRequest(cursor="oldest").SerializeToString()
        stream = self._channel.unary_stream("/anvilmq.v1.EventService/WatchEvents")(
            request, timeout=30
        )
        return next(
            page.events for page in map(WatchEventsResponse.FromString, stream) if page.events
        )

    def claim(self, *queues, max_jobs=1):
        response = self.call(
            "Worker/ClaimJobs", worker={"worker_id": "w1"}, queues=list(queues), max_jobs=max_jobs
        )
        return response["deliveries"]

    def settle(self, delivery, outcome="COMPLETE", **fields):
        settlement = {**lease(delivery), "outcome": f"SETTLE_OUTCOME_{outcome}", **fields}
        assert self.call("Worker/SettleJobs", settlements=[settlement])["errors"] == []


def lease(delivery):
    return {"job_id": delivery["job_id"], "lease_token": delivery["lease_token"]}


def encode(value):
    """Encode a JSON payload for a bytes field."""
    return base64.b64encode(json.dumps(value, ensure_ascii=False).encode()).decode()


def frozen_clock(now_ms):
    """Return the environment variables that freeze the wall clock of a Python process."""
    return {
        "PYTHONPATH": str(Path(__file__).parent / "frozen_clock"),
        "FROZEN_CLOCK_MS": str(now_ms),
    }


@contextmanager
def running(directory, now_ms, **settings):
    """Run a broker on directory/data, and kill it afterwards so that its write-ahead log is left
    behind.
    """
    with (
        BrokerProcess(directory, settings=frozen_clock(now_ms) | settings) as broker,
        grpc.insecure_channel(broker.url, options=[("grpc.enable_http_proxy", 0)]) as channel,
    ):
        yield Client(channel, broker.url)
        broker.kill_all()
