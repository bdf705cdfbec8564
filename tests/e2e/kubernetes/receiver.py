"""A webhook receiver on the test machine, which pods can reach."""

import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from tools.cluster import lifecycle


class Request(NamedTuple):
    time: float
    path: str
    authorization: str | None
    body: bytes


class Receiver:
    """Records every request. While it is stopped, it refuses connections.

    While `is_unavailable` is set, it responds with status 503, and records the requests in
    `refused` instead.
    """

    def __init__(self):
        self.host, self.port = lifecycle.select_engine().host_address(), 0
        self.requests = []
        self.redirects = {}
        self.is_unavailable = False
        self.refused = []

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stop()

    def start(self):
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                request = Request(time.monotonic(), self.path, self.headers["Authorization"], body)
                if receiver.is_unavailable:
                    receiver.refused.append(request)
                    self.send_error(503)
                    return
                receiver.requests.append(request)
                location = receiver.redirects.get(self.path)
                self.send_response(307 if location else 200)
                if location:
                    self.send_header("Location", location)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        self._server = ThreadingHTTPServer((self.host, self.port), Handler)
        self.port = self._server.server_port
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def stop(self):
        self._server.shutdown()
        self._server.server_close()

    def url(self, path):
        return f"http://{self.host}:{self.port}{path}"

    def expose(self, kubectl, name):
        """Give the receiver a host name, by creating a Service. Return that name."""
        ports = [{"port": self.port}]
        kubectl.apply(
            {
                "apiVersion": "v1",
                "kind": "Service",
                "metadata": {"name": name},
                "spec": {"ports": ports},
            },
            {
                "apiVersion": "discovery.k8s.io/v1",
                "kind": "EndpointSlice",
                "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
                "addressType": "IPv4",
                "ports": ports,
                "endpoints": [{"addresses": [self.host]}],
            },
        )
        return f"{name}.{kubectl.namespace}.svc"

    def notices(self, namespace):
        """Return the arrival time and the decoded body of each notice about a namespace."""
        bodies = [(request.time, json.loads(request.body)) for request in list(self.requests)]
        return [(arrival, body) for arrival, body in bodies if body.get("namespace") == namespace]
