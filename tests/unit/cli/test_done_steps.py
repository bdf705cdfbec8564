"""`anvilmq flow retry --done`."""

import pytest


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        ("--result 1", "requires --done"),
        ("--done load --from load", "--from"),
        ("--done load --result {", "JSON"),
    ],
)
def test_invalid_flags_are_named(shell, flags, problem):
    assert problem in shell.run(f"flow retry 01M3250V000000000000000026 {flags}").err


def test_failed_step_is_marked_as_done(shell, broker, tmp_path):
    (tmp_path / "flow.yaml").write_text("steps: [{name: load, job: {queue: mail, name: load}}]")
    flow_id = shell.run("flow add flow.yaml").out.strip()
    broker.fail(broker.claim(), non_retryable=True)
    assert (
        shell.run(f"flow retry {flow_id} --done load --result 3").out
        == "load marked as done, 1 retried\n"
    )
    assert broker.job(flow_id).result == b'{"load":3}'
    assert "marked as done after" in shell.run("flow steps", flow_id).out
