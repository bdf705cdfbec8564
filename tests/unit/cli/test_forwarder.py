"""The plugin replaces a `kubectl port-forward` that is still running but no longer works."""

import threading

import pytest

from anvilmq_cli.plugin import forwarder
from tests.e2e.kubernetes.waiting import wait_until

LISTENS = "echo 'Forwarding from 127.0.0.1:4000 -> 50051'"
HANGS = "exec sleep 100"
REFUSED = '"Unhandled Error" err="an error occurred forwarding 4000 -> 50051: error forwarding port 50051 to pod"'
STALLED = (
    '"Unhandled Error" err="error creating error stream for port 4000 -> 50051: Timeout occurred"'
)


@pytest.mark.parametrize(
    ("attempts", "note"),
    [
        ([f"{LISTENS}; echo '{STALLED}'; {HANGS}"], "error creating error stream"),
        ([f"{LISTENS}; echo '{REFUSED}'; {HANGS}"], "an error occurred forwarding"),
        ([LISTENS, HANGS], "kubectl did not respond"),
        ([LISTENS, *["echo login expired"] * 3], "login expired"),
    ],
    ids=["stalled connection", "refused connection", "stalled start", "repeated error"],
)
def test_forwarding_resumes_on_the_same_port_and_reports_the_cause_once(
    tmp_path, monkeypatch, capsys, attempts, note
):
    monkeypatch.setattr(forwarder, "_RECONNECT_S", 0)
    monkeypatch.setattr(forwarder, "_REOPEN_TIMEOUT_S", 1 if HANGS in attempts else 60)
    monkeypatch.chdir(tmp_path)
    cases = "".join(f"{number}) {attempt};; " for number, attempt in enumerate(attempts, 1))
    script = f'echo >> calls; case $(grep -c "" calls) in {cases} *) {LISTENS}; touch "$0"; {HANGS};; esac'
    tunnel = forwarder.Forwarder("50051", ["sh", "-c", script])
    thread = threading.Thread(target=tunnel.run)
    thread.start()
    try:
        wait_until((tmp_path / "4000:50051").exists, "forwarding resumes", 30)
    finally:
        tunnel.stop()
        thread.join()
    out, err = capsys.readouterr()
    assert (out, err.count(note)) == ("4000\n", 1)
