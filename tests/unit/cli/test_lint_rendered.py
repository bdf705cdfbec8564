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


CONFIG_MAP = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: settings\n"
SCHEDULER = yaml.safe_dump(scheduler())


@pytest.fixture
def lint_text(shell, tmp_path):
    def run(command, text):
        path = tmp_path / "rendered.yaml"
        path.write_bytes(text.encode())
        return shell.run(command, "--strict", str(path))

    return run


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize(
    "ending",
    [
        pytest.param("  labels:\n    app: shop\n    app: shop\n", id="duplicate-label"),
        pytest.param("data: {}\ndata: {}\n", id="duplicate-section"),
        pytest.param("position: {x: 0, y: 0}\ndebug: n\n", id="y-and-n"),
        pytest.param("data:\n  color:\tred\t\n", id="tabs"),
        pytest.param("data:\n  a: &port '80'\n  b: &port '81'\n", id="duplicate-anchor"),
        pytest.param("operators: [=, <<]\n", id="operators"),
    ],
)
def test_yaml_that_helm_accepts_in_another_resource_passes(lint_text, command, ending):
    result = lint_text(command, f"---\n# Source: shop\n{CONFIG_MAP}{ending}---\n{SCHEDULER}")
    assert result.code == 0
    assert "(1): settings: the ConfigMap was not checked" in result.err


def test_other_resource_may_have_windows_line_endings(lint_text):
    text = f"{CONFIG_MAP}debug: n\n---\n{SCHEDULER}"
    assert lint_text("schedule lint", text.replace("\n", "\r\n")).code == 0


@pytest.mark.parametrize(
    ("ending", "message"),
    [
        ("  schedule: 0 3 * * *\n", "line 16: duplicate key 'schedule'"),
        ("  description: n\n", "line 16: kubectl reads y and n as booleans"),
    ],
)
def test_mistake_in_our_resource_fails_with_its_line(lint_text, ending, message):
    result = lint_text("schedule lint", f"{CONFIG_MAP}debug: n\n---\n{SCHEDULER}{ending}")
    assert result.code != 0
    assert message in result.err


def test_missing_separator_does_not_hide_our_resource(lint_text):
    result = lint_text("schedule lint", f"{SCHEDULER}---\n{CONFIG_MAP}{SCHEDULER}")
    assert "duplicate key 'apiVersion'" in result.err


def test_our_resource_in_a_list_is_checked(lint):
    listed = {"apiVersion": "v1", "kind": "List", "items": [scheduler("0 25 * * *")]}
    assert lint("schedule lint", listed, TEMPLATE, *OTHERS).code == 1


def scheduler_in(namespace):
    return scheduler() | {"metadata": {"name": "report", "namespace": namespace}}


@pytest.mark.parametrize(("namespace", "code"), [("staging", 0), ("shop", 1)])
def test_name_may_repeat_only_in_another_namespace(lint, namespace, code):
    assert lint("schedule lint", scheduler_in("shop"), scheduler_in(namespace)).code == code


def test_apply_rejects_a_name_from_two_namespaces_because_it_has_one_broker(shell, tmp_path):
    path = tmp_path / "rendered.yaml"
    path.write_text(yaml.safe_dump_all([scheduler_in("shop"), scheduler_in("staging")]))
    assert "duplicate schedule name 'report'" in shell.run("schedule apply", str(path)).err
