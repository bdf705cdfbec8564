"""The server that counts starts, and its client.

python journal.py serve PORT    Serve /run/KIND, /open/GATE and /starts.
python journal.py KIND [GATE]   Run one job, by default with the gate on standard input.
"""

import contextlib
import json
import os
import sys
import threading
import urllib.request
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def run(kind, gate):
    """Record a start, and block until the gate is open."""
    with urllib.request.urlopen(
        f"{os.environ['JOURNAL_URL']}/run/{kind}", json.dumps(gate).encode()
    ) as response:
        return response.read().decode()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        gate = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with self.server.lock:
            self.server.starts[f"{self.path.removeprefix('/run/')} {gate}"] += 1
            opened = self.server.gates[gate]
        opened.wait()
        self.respond("done")

    def do_GET(self):
        with self.server.lock:
            if self.path.startswith("/open/"):
                self.server.gates[self.path.removeprefix("/open/")].set()
            starts = dict(self.server.starts)
        self.respond(starts)

    def respond(self, value):
        with contextlib.suppress(ConnectionError):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(value).encode())

    def log_message(self, *args): ...


class Journal(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, address):
        super().__init__(address, Handler)
        self.lock = threading.Lock()
        self.starts = defaultdict(int)
        self.gates = defaultdict(threading.Event)


@contextlib.contextmanager
def serving():
    """Run a journal on a free port of this machine."""
    with Journal(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield server
        finally:
            for gate in list(server.gates.values()):
                gate.set()
            server.shutdown()
            thread.join()


if __name__ == "__main__":
    command, *arguments = sys.argv[1:]
    if command == "serve":
        Journal(("", int(arguments[0]))).serve_forever()
    else:
        print(run(command, arguments[0] if arguments else json.load(sys.stdin)))
