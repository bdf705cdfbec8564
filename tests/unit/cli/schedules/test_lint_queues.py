"""Both `lint` commands warn of a Queue that a name prefix has separated from its users."""

import json

import pytest

from tests.support.manifests import resource

pytestmark = pytest.mark.parametrize("command", ["schedule lint", "flow template lint"])

JOB = {"queue": "mail", "name": "send"}


def pool(name, *queues):
    return resource("WorkerPool", name, queues=list(queues), image="shop:1", app="shop:app")


def queue(name, **spec):
    return resource("Queue", name, concurrency=5, **spec)


@pytest.mark.parametrize(
    ("name", "user"),
    [
        ("prod-mail", pool("prod-senders", "mail")),
        ("mail-v2", pool("senders-v2", "mail")),
        ("prod-mail-v2", pool("prod-senders-v2", "mail")),
        ("prod-mail", resource("JobScheduler", "prod-news", schedule="@daily", jobTemplate=JOB)),
        ("prod-mail", resource("FlowTemplate", "prod-news", steps=[{"name": "a", "job": JOB}])),
    ],
)
def test_renamed_queue_gets_a_warning(shell, command, name, user):
    manifests = json.dumps([queue(name), user, pool("other", "reports")])
    result = shell.run(f"{command} -", stdin=manifests)
    assert result.code == 0
    assert (
        f"stdin (1): {name}: warning: spec.queueName: is not set, so these settings apply to queue "
        f"{name}, but {user['kind']} {user['metadata']['name']} uses queue mail; "
        "if they are meant for that queue, set it to mail, and delete the Queue first if it exists; "
        f"otherwise, set it to {name}"
    ) in result.lines
    assert shell.run(f"{command} --strict -", stdin=manifests).code == 1


@pytest.mark.parametrize(
    "manifests",
    [
        pytest.param([queue("prod-mail", queueName="mail")], id="queueName"),
        pytest.param([queue("prod-mail"), pool("prod-a", "prod-mail")], id="used"),
        pytest.param([queue("prod-mail"), queue("mail")], id="both configured"),
        pytest.param([queue("prod-exports")], id="used only by an application"),
        pytest.param([queue("urgent-mail")], id="prefix of its own"),
        pytest.param([queue("prod-mail") | {"metadata": None}], id="no name"),
    ],
)
def test_other_queues_pass(shell, command, manifests):
    stdin = json.dumps([*manifests, pool("prod-senders", "mail")])
    assert shell.run(f"{command} --strict -", stdin=stdin).code == 0
