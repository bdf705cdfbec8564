"""The warnings of `lint` for valid templates that would not do what their author expects."""

import copy
import json

import pytest

from anvilmq_manifests import foreign_references, strings
from tests.support.manifests import resource

ARGO_VARIABLES = (
    """
    inputs.parameters inputs.parameters.day inputs.parameters.image-tag inputs.artifacts.code inputs.artifacts.code.path
    outputs.artifacts.code.path outputs.parameters.day outputs.parameters.day.path outputs.result node.name pod.name
    steps.name tasks.name item item.file retries status duration exitCode resourcesDuration resourcesDuration.cpu
    lastRetry lastRetry.exitCode lastRetry.status lastRetry.duration lastRetry.message request.method request.url
    request.body request.headers response.statusCode response.body response.headers cronworkflow.name
    cronworkflow.labels.team cronworkflow.annotations.json cronworkflow.lastScheduledTime cronworkflow.failed
    workflow.name workflow.namespace workflow.mainEntrypoint workflow.serviceAccountName workflow.uid
    workflow.parameters workflow.parameters.json workflow.parameters.day workflow.outputs.parameters.day
    workflow.outputs.artifacts.code workflow.annotations.example.com/owner workflow.labels.json workflow.priority
    workflow.creationTimestamp workflow.creationTimestamp.Y workflow.duration workflow.scheduledTime workflow.status
    workflow.failures
""".split()
    + [
        f"{root}.list-files.{field}"
        for root in ("steps", "tasks")
        for field in """id ip status exitCode startedAt finishedAt hostNodeName outputs.result outputs.parameters
        outputs.parameters.files outputs.artifacts.code""".split()
    ]
)
TEKTON_VARIABLES = """
    params['day'] params["day"] params.day[*] params['day'][*] params["day"][0] params.day[1] tasks.status
    tasks.list.status tasks.list.reason tasks.list.results.files tasks.list.results.files[0] tasks.list.results.files[*]
    tasks.list.results.image.url tasks.list.matrix.length tasks.list.matrix.files.length finally.report.results.url
    results.digest.path results['digest'].path results["digest"].path workspaces.source.path workspaces.source.bound
    workspaces.source.claim workspaces.source.volume credentials.path context.pipelineRun.name
    context.pipelineRun.namespace context.pipelineRun.uid context.pipeline.name context.pipelineTask.retries
    context.taskRun.name context.task.name context.task.retry-count steps.step-build.exitCode.path
    steps.step-unnamed-0.exitCode.path steps.build.results.digest step.results.digest.path step.artifacts.path
    artifacts.path resources.inputs.source.path resources.outputs.image.url
""".split()


def pod_step(name, value="", image="example.com/app:1", **fields):
    container = {"name": "main", "image": image, "env": [{"name": "V", "value": value}]}
    return {"name": name, "job": {"pod": {"spec": {"containers": [container]}}}, **fields}


def job_step(name, data=None, **fields):
    return {"name": name, "job": {"queue": "q", "name": name, "data": data}, **fields}


@pytest.fixture
def lint(shell, tmp_path):
    """Return the warnings of the first of some valid templates, apart from those about unused
    parameters.
    """

    def run(spec, *, is_rejected=False, **others):
        path = tmp_path / "templates.json"
        specs = {"first": spec, **others}
        templates = [resource("FlowTemplate", name, **one) for name, one in specs.items()]
        path.write_text(json.dumps(templates))
        report = json.loads(shell.run("flow", "template", "lint", str(path), "-o", "json").out)[
            "items"
        ][0]
        if is_rejected:
            return report["problems"]
        assert report["problems"] == []
        return [warning for warning in report["warnings"] if "is never used" not in warning]

    return run


@pytest.mark.parametrize(
    "form", ["{{NAME}}", "{{ NAME }}", "{{=NAME}}", "{{= sprig.trim(NAME) + '}' }}"]
)
def test_every_argo_variable_is_found(form):
    for name in ARGO_VARIABLES:
        reference = form.replace("NAME", name)
        assert foreign_references.found_in(f"echo {reference} done") == [
            ("Argo Workflows", reference)
        ]


def test_every_tekton_variable_gives_one_warning(lint):
    steps = [pod_step(f"s{index}", f"a/$({name})") for index, name in enumerate(TEKTON_VARIABLES)]
    warnings = lint({"params": [{"name": "day"}], "steps": steps})
    assert [
        warning.partition(" stays as text, because it is the syntax of Tekton")[0]
        for warning in warnings
    ] == [
        f"spec.steps[{index}].job.pod.spec.containers[main].env[V].value: $({name})"
        for index, name in enumerate(TEKTON_VARIABLES)
    ]


@pytest.mark.parametrize(
    "text",
    [
        "$(date +%F) $(results.sh) $(tasks.py list) $(cat artifacts.path) ${status} ${item[0]} $((retries + 1))",
        "$$(workspaces.source.path) awk '{{print $1}}'",
        "{{.Name}} {{ .status.phase }} {{range .items}}{{.metadata.name}}{{end}} {{json .}} {{ $item.name }}",
        '{{ .Values.image.tag }} {{- include "app.name" . -}} {{ .Release.Name | quote }}',
        "{{ ds }} {{ params.day }} {{ task.task_id }} {{ status | upper }} {{ (item) }} {{ steps }} {{ items[0] }}",
        "{% for key, item in rows %}{{ item.name }}{% endfor %}{% set status = 1 %}{{ status }}",
        "${{ inputs.version }} ${{ steps.build.outputs.digest }} {{=<% %>=}}",
    ],
)
def test_other_template_languages_are_not_reported(text):
    assert foreign_references.found_in(text) == []


def test_foreign_reference_is_found_in_each_field(lint):
    text = "{{workflow.parameters.env}}"
    pod = pod_step("pod", text, when={"value": text, "notIn": [text]})
    spec = {
        "params": [{"name": "env", "default": text}],
        "concurrency": {"key": text},
        "podDefaults": {"metadata": {"annotations": {"env": text}}},
        "result": {"env": text},
        "steps": [
            pod,
            job_step("loop", {"env": text}, forEach=[text]),
            {"name": "nested", "template": {"name": "inner", "params": {"env": text}}},
        ],
        "finally": [{"name": "call", "job": {"http": {"url": f"http://localhost/{text}"}}}],
    }
    fields = [f"spec.{field}" for field, value in strings.with_fields(spec) if text in value]
    assert len(fields) == 11
    assert [warning.partition(": ")[0] for warning in lint(spec)] == fields


def test_schedule_lint_finds_a_foreign_reference(shell, tmp_path):
    flow = {"templateRef": {"name": "import"}, "params": {"day": "{{workflow.scheduledTime}}"}}
    path = tmp_path / "nightly.json"
    path.write_text(
        json.dumps(resource("JobScheduler", "nightly", schedule="0 2 * * *", flow=flow))
    )
    assert (
        "spec.flow.params.day: {{workflow.scheduledTime}} stays as text"
        in shell.run("schedule", "lint", str(path)).out
    )


RELEASE = {
    "steps": [
        job_step("scan", optional=True),
        pod_step("gate", "$(steps.scan.result.critical)"),
        job_step("publish", dependsOn=["gate"]),
    ]
}


def test_gate_that_reads_an_optional_step_is_reported(lint):
    assert lint(RELEASE) == [
        (
            "spec.steps[1]: if the optional step 'scan' fails, step 'gate' is skipped, but step 'publish' still runs; "
            "remove optional from step 'scan', or write $(steps.scan.result?) and handle null"
        )
    ]


def test_gate_is_reported_through_a_step_that_is_skipped_with_it(lint):
    steps = [
        *RELEASE["steps"][:2],
        job_step("sign", {"gate": "$(steps.gate.result)"}),
        job_step("publish", dependsOn=["sign"]),
    ]
    (warning,) = lint({"steps": steps})
    assert "step 'gate' is skipped, but step 'publish' still runs" in warning


@pytest.mark.parametrize(
    ("index", "step"),
    [
        (0, job_step("scan")),
        (1, pod_step("gate", "$(steps.scan.result?.critical)")),
        (2, job_step("publish", {"gate": "$(steps.gate.result)"})),
        (2, job_step("publish", dependsOn=["gate"], runIf="Finished")),
        (2, job_step("publish", when={"value": "$(steps.gate.state)", "in": ["completed"]})),
        (2, job_step("publish")),
    ],
)
def test_gate_that_cannot_be_bypassed_by_accident_is_not_reported(lint, index, step):
    spec = copy.deepcopy(RELEASE)
    spec["steps"][index] = step
    assert lint(spec) == []


@pytest.mark.parametrize(
    ("check", "reference", "is_reported"),
    [
        (
            {"when": {"value": "$(params.force)", "in": [False]}},
            "$(steps.check.result.changed)",
            True,
        ),
        ({"optional": True}, "$(steps.check.result.changed)", True),
        (
            {"when": {"value": "$(params.force)", "in": [False]}},
            "$(steps.check.result?.changed)",
            False,
        ),
        ({}, "$(steps.check.result.changed)", False),
    ],
)
def test_any_is_reported_if_a_missing_result_overrules_a_condition_that_is_met(
    lint, check, reference, is_reported
):
    either = [{"value": "$(params.force)", "in": [True]}, {"value": reference, "in": [True]}]
    steps = [job_step("check", **check), job_step("deploy", when={"any": either})]
    warning = (
        "spec.steps[1].when.any[1]: if step 'check' does not complete, step 'deploy' does not run, "
        "even if another condition is met; write $(steps.check.result?) to get null instead"
    )
    assert (
        lint({"params": [{"name": "force", "type": "Boolean"}], "steps": steps})
        == [warning] * is_reported
    )


@pytest.mark.parametrize(
    ("image", "allowed", "field"),
    [
        (
            "example.com/app:$(params.v)",
            ["example.com/app:release-*"],
            "steps[0].job.pod.spec.containers[main].image",
        ),
        (
            "example.com/app@$(params.v)",
            ["example.com/app:1"],
            "steps[0].job.pod.spec.containers[main].image",
        ),
        (
            "example.com/app:$(params.v)",
            ["example.com/builders/*"],
            "steps[0].job.pod.spec.containers[main].image",
        ),
        (
            "$(params.v)",
            ["example.com/app:1", "example.com:5000/app:release-*"],
            "allowedNames.images[1]",
        ),
        ("$(params.v)", ["example.com/app:release-1", f"example.com/app@sha256:{'0' * 64}"], None),
        (
            "$(params.v)",
            ["example.com:5000/builders/*", "example.com/app:*", "example.com/app:*-slim"],
            None,
        ),
        ("example.com/app:$(params.v)", ["example.com/app:*"], None),
        ("example.com/app:$(params.v)", ["example.com/*"], None),
        ("example.com/app:1", ["example.com/app:release-*"], None),
    ],
)
def test_tag_or_digest_that_escapes_the_allowed_images_is_reported(lint, image, allowed, field):
    spec = {
        "params": [{"name": "v"}],
        "allowedNames": {"images": allowed},
        "steps": [pod_step("run", image=image)],
    }
    assert [warning.partition(": ")[0] for warning in lint(spec)] == (
        [f"spec.{field}"] if field else []
    )


def test_tag_of_a_default_init_container_is_reported(lint):
    defaults = {
        "spec": {"initContainers": [{"name": "fetch", "image": "example.com/fetch:$(params.v)"}]}
    }
    spec = {
        "params": [{"name": "v"}],
        "allowedNames": {"images": ["example.com/fetch:1"]},
        "podDefaults": defaults,
    }
    (warning,) = lint(spec | {"steps": [pod_step("run")]})
    assert "initContainers[fetch].image: allowedNames.images does not apply" in warning


def test_reference_in_a_default_is_reported(lint):
    (warning,) = lint(
        {"params": [{"name": "day", "default": "$(run.date)"}], "steps": [job_step("a")]},
        is_rejected=True,
    )
    assert warning.startswith("spec.params[0].default: $(run.date) stays as text")
    assert (
        lint({"params": [{"name": "day", "default": "$(date +%F)"}], "steps": [job_step("a")]})
        == []
    )


def test_condition_without_a_reference_is_reported(lint):
    (warning,) = lint(
        {"steps": [job_step("wipe", when={"value": "params.env", "notIn": ["production"]})]}
    )
    assert warning.startswith("spec.steps[0].when: the condition has no reference")


def test_reference_in_the_list_of_a_condition_is_reported(lint):
    when = {"value": "$(params.env)", "notIn": ["$(params.protected)"]}
    (warning,) = lint(
        {
            "params": [{"name": "env"}, {"name": "protected"}],
            "steps": [job_step("wipe", when=when)],
        },
        is_rejected=True,
    )
    assert warning.startswith("spec.steps[0].when.notIn[0]: $(params.protected) stays as text")


@pytest.mark.parametrize(("subscript", "corrected"), [("[*]", ""), ("[0]", ".0")])
def test_subscript_in_a_result_is_reported(lint, subscript, corrected):
    (warning,) = lint(
        {"steps": [job_step("a"), job_step("b", forEach=f"$(steps.a.result.files{subscript})")]}
    )
    assert warning.endswith(f"write $(steps.a.result.files{corrected})")
    assert (
        lint(
            {"steps": [job_step("a"), job_step("b", forEach=f"$(steps.a.result.files{corrected})")]}
        )
        == []
    )


@pytest.mark.parametrize(
    ("inner", "argument", "is_reported"),
    [
        ({"name": "database", "key": "$(params.target)"}, "$(params.env)", True),
        ({"name": "database", "key": "$(params.target)"}, "$(params.env)-copy", False),
        ({"name": "migration", "key": "$(params.target)"}, "$(params.env)", False),
        ({"key": "$(params.target)"}, "$(params.env)", False),
    ],
)
def test_nested_template_that_needs_the_outer_slot_is_reported(lint, inner, argument, is_reported):
    def calling(template, parameter, **params):
        return {
            "params": [{"name": parameter}],
            "steps": [{"name": "a", "template": {"name": template, "params": params}}],
        }

    outer = calling("middle", "env", stage=argument) | {
        "concurrency": {"name": "database", "key": "$(params.env)"}
    }
    warnings = lint(
        outer,
        middle=calling("inner", "stage", target="$(params.stage)"),
        inner={
            "params": [{"name": "target"}],
            "concurrency": inner,
            "steps": [job_step("migrate")],
        },
    )
    assert ["the nested template inner needs the slot" in warning for warning in warnings] == [
        True
    ] * is_reported


def test_lint_ignores_the_address_in_an_alias(shell):
    document = json.dumps({"name": "release", "steps": [pod_step("deploy", "{{workflow.name}}")]})
    assert (
        "workflow.name" in shell.run("--url 127.0.0.1:1 flow template lint -", stdin=document).out
    )
