"""`lint` accepts the whole output of `helm template` or `kustomize build`."""

import pytest
import yaml

JOB = {"queue": "reports", "name": "report"}
OTHERS = [
    {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "shop"}},
    {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "shop"}, "spec": {}},
    {"apiVersion": "rabbitmq.com/v1beta1", "kind": "Queue", "metadata": {"name": "mail"}},
]
COMMANDS = ["schedule lint", "flow template lint"]


def resource(kind, api_version="anvilmq.io/v1alpha1", **spec):
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": "report"}, "spec": spec}


def scheduler(schedule="0 2 * * *", **options):
    return resource("JobScheduler", schedule=schedule, jobTemplate=JOB, **options)


TEMPLATE = resource("FlowTemplate", steps=[{"name": "only", "job": JOB}])


@pytest.fixture
def lint(shell, tmp_path):
    def run(command, *documents):
        path = tmp_path / "rendered.yaml"
        path.write_text(yaml.safe_dump_all(documents))
        return shell.run(command, "--strict", str(path))

    return run


@pytest.mark.parametrize("command", COMMANDS)
def test_resources_of_other_api_groups_are_skipped(lint, command):
    result = lint(command, *OTHERS, scheduler(), TEMPLATE)
    assert result.code == 0
    assert "the Deployment was not checked" in result.err


@pytest.mark.parametrize(
    ("command", "ours"), [("schedule lint", TEMPLATE), ("flow template lint", scheduler())]
)
def test_application_may_lack_the_kind_that_is_checked(lint, command, ours):
    assert lint(command, *OTHERS, ours).code == 0


def test_invalid_schedule_among_other_resources_fails(lint):
    assert lint("schedule lint", *OTHERS, scheduler("0 25 * * *")).code == 1


@pytest.mark.parametrize(
    "misspelled",
    [
        scheduler(api_version="anvil.io/v1alpha1"),
        scheduler(api_version="anvilmq.io/v1"),
        resource("JobSchedule"),
    ],
    ids=["group", "version", "kind"],
)
def test_misspelled_resource_is_not_skipped(lint, misspelled):
    assert lint("schedule lint", *OTHERS, TEMPLATE, misspelled).code == 1


def test_file_without_any_of_our_resources_fails(lint):
    assert lint("schedule lint", *OTHERS).code == 1
