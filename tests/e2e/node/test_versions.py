"""The client with the real brokers and the real client of earlier releases."""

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


def check_suspended_calls(release, broker_url, directory):
    git_history.extract(release, directory, "clients/node", "docs", "proto")
    released = directory / "clients/node"
    run(
        "npm", "ci", "--ignore-scripts", "--prefer-offline", "--no-audit", "--no-fund", cwd=released
    )
    run("npm", "run", "build", cwd=released)
    settings = {"ANVILMQ_URL": broker_url, "RELEASED_CLIENT": str(released)}
    report = run("node", "--test-reporter=spec", PROGRAMS / "suspended-calls.js", **settings)
    assert " fail 0" in report


def test_client_resumes_calls_that_the_previous_release_suspended(broker_url, tmp_path):
    check_suspended_calls(git_history.PREVIOUS_RELEASE, broker_url, tmp_path)


def test_client_resumes_calls_that_were_saved_without_a_turn(tmp_path_factory):
    # The broker of version 0.11 serves both this client and that of 0.10, which saved no turns.
    with released_brokers.process("be94e854", tmp_path_factory.mktemp("broker")) as broker:
        check_suspended_calls("bb9142bb", broker.url, tmp_path_factory.mktemp("client"))
