"""Steps that send requests to a loopback server, which shows what a local run has really done."""

import contextlib
import http.server
import json
import threading


class Recorder(contextlib.AbstractContextManager):
    """Records each request, and rejects those whose path contains "broken".

    Attributes:
        paths: The path of each request, without its first slash.
        bodies: The JSON body of each request.
        headers: The headers of each request.
        on_request: Called in the server's thread before each response.
    """

    def __init__(self):
        self.paths = []
        self.bodies = []
        self.headers = []
        self.on_request = lambda: None
        recorder = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                recorder.bodies.append(
                    json.loads(self.rfile.read(int(self.headers["content-length"])) or "null")
                )
                recorder.paths.append(self.path[1:])
                recorder.headers.append(self.headers)
                recorder.on_request()
                self.send_response(503 if "broken" in self.path else 200)
                self.send_header("content-length", "0")
                self.end_headers()

            def log_message(self, *_):
                pass

        class Server(http.server.ThreadingHTTPServer):
            request_queue_size = 128

        self._server = Server(("127.0.0.1", 0), Handler)
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def __exit__(self, *_):
        self._server.shutdown()
        self._server.server_close()

    def step(self, name, path=None, *, job=(), **fields):
        """Build a step with one attempt, which sends a request to `path`, or to its own name."""
        url = f"http://127.0.0.1:{self._server.server_port}/{path or name}"
        return {
            "name": name,
            "job": {"maxAttempts": 1, "http": {"url": url}, **dict(job)},
            **fields,
        }
