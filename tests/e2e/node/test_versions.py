"""The client with the real brokers of the previous release and of the one before it."""

from tests.compatibility import released_brokers
from tests.e2e.node.commands import PROGRAMS, run
from tests.support import git_history


def test_client_refuses_what_a_broker_is_too_old_for(tmp_path_factory):
    previous, unsupported = (
        released_brokers.process(commit, tmp_path_factory.mktemp(commit))
        for commit in (git_history.PREVIOUS_RELEASE, released_brokers.UNSUPPORTED_RELEASE)
    )
    with previous, unsupported:
        urls = {"ANVILMQ_URL": previous.url, "UNSUPPORTED_URL": unsupported.url}
        report = run("node", "--test-reporter=spec", PROGRAMS / "versions.js", **urls)
    assert " pass 2" in report
