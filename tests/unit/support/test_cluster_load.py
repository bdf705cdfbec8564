"""The reader of the load generator's output in the cluster tests."""

import sys
from subprocess import PIPE, Popen

import pytest

from tests.e2e.kubernetes.load import Load


@pytest.mark.parametrize("fragment", ["added", "added kill-2 0.0", "added kill-2 0.01 01J"])
def test_line_cut_short_by_a_kill_is_not_recorded(fragment):
    output = f"added kill-1 0.01 01JOB\n{fragment}"
    program = f"import sys; sys.stdout.write({output!r}); sys.stdout.flush(); sys.stdin.read()"
    with Popen([sys.executable, "-c", program], stdin=PIPE, stdout=PIPE, text=True) as producers:
        producers.stdout.buffer.peek()
        load = Load(None, "kill", producers)
        load.close()
    assert load.acknowledged_payloads() == {"kill-1"}
