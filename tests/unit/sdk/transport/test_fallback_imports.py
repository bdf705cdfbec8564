"""A process that is forked during an import in another thread inherits its lock, and can then
deadlock.
"""

import subprocess
import sys

from tests.support.broker_process import free_ports

PROGRAM = """
import sys
import threading

import anvilmq._transport.fallback
from anvilmq import Anvil, errors


class Spy:
    def find_spec(self, name, *_):
        if threading.current_thread() is not threading.main_thread():
            print("imported", name)


with Anvil(sys.argv[1]) as app:
    reference = app.ref("mail", "send")
    assert app.client  # This starts the event loop, as a Celery worker does before its first fork.
    sys.meta_path.insert(0, Spy())
    try:
        reference.add_sync(None, timeout="1s")
    except errors.Unavailable:
        print("unavailable")
"""


def test_connecting_imports_nothing_in_the_background(monkeypatch):
    monkeypatch.setenv("ANVILMQ_TRANSPORT", "grpclib")
    address = f"127.0.0.1:{free_ports(1)[0]}"
    assert (
        subprocess.check_output([sys.executable, "-c", PROGRAM, address], text=True)
        == "unavailable\n"
    )
