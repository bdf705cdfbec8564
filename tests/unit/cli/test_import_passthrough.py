"""`import cronjobs --passthrough`, which converts the CronJobs in a release and leaves the rest
alone.
"""

import json

import pytest
import yaml

from tests.unit.cli.manifests import CONTAINER, cronjob

COMMAND = "import cronjobs --passthrough"
OTHER = "---\n# Source: a.yaml\nkind: ConfigMap\ndata:\n  mode: 0644 # Octal.\n  y: n\n  text: |+\n    ---\n    é\n\n"
HELM = {
    "labels": {"app.kubernetes.io/managed-by": "Helm"},
    "annotations": {"helm.sh/resource-policy": "keep"},
}


def stream(*manifests):
    return OTHER + yaml.safe_dump_all(manifests, explicit_start=True) + OTHER


def test_cronjob_is_replaced_in_place_with_all_its_metadata_and_other_text_is_kept(shell):
    text = stream(cronjob(metadata=HELM))
    result = shell.run(COMMAND, stdin=text)
    assert (result.code, result.err, result.out.startswith(OTHER), result.out.endswith(OTHER)) == (
        0,
        "",
        True,
        True,
    )
    _, scheduler, _ = yaml.safe_load_all(result.out)
    imported = yaml.safe_load(shell.run("import cronjobs", stdin=text).out)
    assert scheduler == imported | {"metadata": {"name": "report", **HELM}}
    assert shell.run(COMMAND, stdin=result.out).out == result.out


@pytest.mark.parametrize(
    "write",
    [
        json.dumps,
        lambda items: "\n".join(map(json.dumps, items)),
        lambda items: yaml.safe_dump({"kind": "List", "items": items}),
        lambda items: (
            "\ufeff" + yaml.safe_dump_all(items, explicit_end=True).replace("\n", "\r\n").rstrip()
        ),
    ],
)
def test_every_form_of_input_keeps_its_order(shell, write):
    output = shell.run(
        COMMAND, stdin=write([{"kind": "Secret"}, cronjob(), {"kind": "Service"}])
    ).out
    assert [item["kind"] for item in yaml.safe_load_all(output)] == [
        "Secret",
        "JobScheduler",
        "Service",
    ]


@pytest.mark.parametrize(
    "body",
    [
        pytest.param("apiVersion: v1\nkind: Pod\nargs: [echo, done:]\n", id="colon"),
        pytest.param("apiVersion: v1\nkind: Pod\na: &port 80\nb: &port 81\n", id="anchors"),
        pytest.param("\ufeffapiVersion: v1\nkind: Pod\n", id="byte-order-mark"),
    ],
)
def test_other_resource_that_only_kubectl_can_read_is_copied(shell, body):
    result = shell.run(COMMAND, stdin=f"{stream(cronjob())}---\n{body}")
    assert (result.code, result.err) == (0, "")
    assert result.out.endswith(f"---\n{body}")


def test_other_resource_in_flow_style_keeps_its_fields(shell):
    result = shell.run(COMMAND, stdin="{\napiVersion: v1,\nkind: Pod,\nspec: {a: b}}\n")
    assert yaml.safe_load(result.out) == {"apiVersion": "v1", "kind": "Pod", "spec": {"a": "b"}}


def test_excluded_and_unsupported_cronjobs_stay_with_a_note(shell):
    text = stream(
        cronjob("named", metadata={"namespace": "shop"}),
        cronjob("annotated", metadata={"annotations": {"anvilmq.io/convert": "false"}}),
        cronjob("parallel", job={"parallelism": 2}),
        cronjob("misplaced", pod={"containers": [CONTAINER | {"nodeSelector": {}}]}),
    )
    result = shell.run(f"{COMMAND} --exclude named --exclude typo", stdin=text)
    assert (result.code, result.out, result.err.count("stays a CronJob")) == (0, text, 4)
    assert "no CronJob named typo" in result.err


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("---\n", "contains no manifests"),
        ("Error: chart not found\n", "contains no manifests"),
        (f"{OTHER}---\na: [", "line 12"),
        (stream(cronjob(), cronjob("late", schedule="0 25 * * *")), "late: spec.schedule"),
        (
            stream(cronjob(metadata={"annotations": {"anvilmq.io/convert": "no"}})),
            'must be "true" or "false"',
        ),
    ],
    ids=["empty", "error message", "syntax", "schedule", "annotation"],
)
def test_invalid_input_prints_nothing(shell, text, message):
    result = shell.run(COMMAND, stdin=text)
    assert (result.code, result.out) == (2, "")
    assert message in result.err


def test_file_without_manifests_is_left_out_beside_other_files(shell, tmp_path):
    for name, text in {
        "a.yaml": OTHER,
        "old.yaml": "# kind: Secret\n",
        "values.yaml": "replicas: 2\n",
    }.items():
        (tmp_path / name).write_text(text)
    result = shell.run(f"{COMMAND} {tmp_path}/a.yaml {tmp_path}/old.yaml {tmp_path}/values.yaml")
    assert (
        result.code,
        result.out,
        result.err.count("contains no manifests, and is left out"),
    ) == (0, OTHER, 2)
