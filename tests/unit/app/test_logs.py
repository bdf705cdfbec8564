"""Log output from broker processes that share one stream."""

import json
import subprocess
import sys

PROGRAM = """
import structlog, sys
from anvilmq_broker.app import logs
from anvilmq_broker.app import settings

class Writes:
    def write(self, text): print(repr(text))
    def flush(self): pass
    def isatty(self): return False

sys.stderr = Writes()
logs.configure(settings.read(["--auth", "none"], {}), "engine")
structlog.get_logger().info("something_happened", queue="mail")
"""


def test_each_log_line_is_a_single_write() -> None:
    # Use a subprocess, because the logging configuration is global.
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True
    )
    (written,) = done.stdout.splitlines()
    assert written.endswith("\\n'")
    line = json.loads(written[1:-3])
    assert (line["event"], line["process"], line["queue"]) == (
        "something_happened",
        "engine",
        "mail",
    )
