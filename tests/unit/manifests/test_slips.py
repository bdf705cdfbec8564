"""One slip in a manifest of the manual gets an error or a warning that names the valid choices."""

import json
import re

import pytest

from anvilmq_cli.input import cron_rules, template_rules
from anvilmq_cli.schedules import schedule_files
from anvilmq_manifests import admission, definitions, pitfalls
from anvilmq_manifests.specs import ManifestError
from tests.support import manual_manifests
from tests.support.manifests import resource, step, template

BY_FILE = manual_manifests.by_file(admission.OWN_KINDS)
MANIFESTS = [manifest for listed in BY_FILE.values() for manifest in listed]
FREE_FORM = {"data", "result", "default", "forEach", "headers", "labels", "annotations", "nodeSelector", "limits", "requests"}  # fmt: skip
SPELLINGS = [
    (r"\$\(params\.(\w+)\)", r"$(param.\1)"),
    (r"\$\(params\.(\w+)\)", r"$(inputs.parameters.\1)"),
    (r"\$\(params\.(\w+)\)", r"{{inputs.parameters.\1}}"),
    (r"\$\(params\.(\w+)\)", r"$(inputs.params.\1)"),
    (r"\$\(params\.(\w+)\)", r"${{ inputs.\1 }}"),
    (r"\$\(steps\.([\w-]+)\.result", r"$(step.\1.result"),
    (r"\$\(steps\.([\w-]+)\.result", r"$(steps.\1.output"),
    (r"\$\(steps\.([\w-]+)\.result\.(\w+)\)", r"{{steps.\1.outputs.parameters.\2}}"),
    (r"\$\(steps\.([\w-]+)\.result\.(\w+)\)", r"$(tasks.\1.results.\2)"),
    (r"\$\(steps\.([\w-]+)\.result\.(\w+)\)", r"${{ steps.\1.outputs.\2 }}"),
    (r"\$\(item\)", "{{item}}"),
    (r"\$\(item\)", "${{ matrix.item }}"),
    (r"\$\(run\.date\)", "$(run.day)"),
    (r"\$\(run\.date\)", "{{workflow.scheduledTime}}"),
    (r"\$\(run\.id\)", "$(context.pipelineRun.name)"),
    (r"\$\(run\.id\)", "${{ github.run_id }}"),
    (r"\$\(data\.(\w+)\)", r"$(payload.\1)"),
    (r"\$\(flow\.state\)", "$(workflow.status)"),
    (r"\$\(flow\.state\)", "$(flow.status)"),
]
FOREIGN_FIELDS = [
    (field, foreign)
    for field, spellings in {
        "dependsOn": "dependencies depends runAfter needs",
        "forEach": "withItems withParam matrix strategy",
        "when": "if",
        "optional": "continueOn onError continue-on-error",
        "maxAttempts": "backoffLimit retries retryStrategy",
        "finally": "onExit",
        "steps": "tasks templates jobs",
        "params": "arguments inputs parameters",
        "template": "templateRef taskRef uses",
        "schedule": "cron",
        "timeZone": "timezone",
        "workspace": "workspaces volumeClaimTemplates",
        "concurrency": "synchronization",
    }.items()
    for foreign in spellings.split()
]
CHOICES = re.compile(
    r"valid fields are|use one of |\$\(data\.FIELD|\$\(params\.NAME\)|\$\(steps\.NAME|guide to migrating"
)


def complaint(manifest, *, asks_broker=False):
    """Return the error of a manifest, or else its warnings."""
    try:
        spec = admission.check_spec(manifest, "slip")
        if manifest["kind"] == "FlowTemplate" and asks_broker:
            template_rules.check(definitions.template("slip", spec))
        elif manifest["kind"] == "JobScheduler" and asks_broker:
            cron_rules.lint_scheduler(definitions.scheduler("slip", spec), now_ms=1)
    except ManifestError as error:
        return str(error)
    return "\n".join(pitfalls.warnings(manifest["kind"], spec, {}))


def locations(value, enters_free_form, path=("spec",)):
    """Yield the path and the value of everything in a spec, optionally inside free-form fields."""
    yield path, value
    is_free_form = path[-1] in FREE_FORM or (path[-1] == "params" and isinstance(value, dict))
    if is_free_form and not enters_free_form:
        return
    if isinstance(value, dict):
        for name, item in value.items():
            yield from locations(item, enters_free_form, (*path, name))
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from locations(item, enters_free_form, (*path, index))


def distinct_locations(is_wanted, *, enters_free_form=False):
    """Yield a copy of a manifest, a path and its holder, once for each field of each kind."""
    seen = set()
    for manifest in MANIFESTS:
        for path, value in locations(manifest["spec"], enters_free_form):
            field = (manifest["kind"], *(part for part in path if isinstance(part, str)))
            if len(path) > 1 and field not in seen and is_wanted(path, value):
                seen.add(field)
                holder = edited = json.loads(json.dumps(manifest))
                for part in path[:-1]:
                    holder = holder[part]
                yield edited, path, holder
    assert seen


def test_misspelled_field_is_refused():
    for manifest, path, holder in distinct_locations(lambda path, _: isinstance(path[-1], str)):
        holder[f"{path[-1]}x"] = holder.pop(path[-1])
        assert "valid fields are" in complaint(manifest), path


def test_field_that_is_indented_too_little_is_refused_unless_it_is_valid_there():
    def is_nested_field(path, _):
        return len(path) > 2 and isinstance(path[-1], str)

    accepted = set()
    for manifest, path, holder in distinct_locations(is_nested_field):
        outer = manifest
        for part in path[: -3 if isinstance(path[-2], int) else -2]:
            outer = outer[part]
        if path[-1] not in outer:
            outer[path[-1]] = holder.pop(path[-1])
            if not complaint(manifest, asks_broker=True):
                accepted.add(".".join(part for part in path[1:] if isinstance(part, str)))
    # A job has a delay of its own, and a pod has a restart policy.
    assert {field.rpartition(".")[2] for field in accepted} <= {"delaySeconds", "restartPolicy"}


@pytest.mark.parametrize(("pattern", "slip"), SPELLINGS)
def test_other_spelling_of_a_reference_is_reported(pattern, slip):
    def has_reference(path, value):
        is_text = isinstance(value, str) and path[-1] != "description"
        return is_text and re.search(pattern, value)

    unreported = {}
    for manifest, path, holder in distinct_locations(has_reference, enters_free_form=True):
        holder[path[-1]] = re.sub(pattern, slip, holder[path[-1]], count=1)
        message = complaint(manifest, asks_broker=True)
        if not CHOICES.search(message):
            unreported[path] = (holder[path[-1]], message)
    assert unreported == {}


def test_misspelled_name_of_a_step_or_a_parameter_is_reported():
    name = r"\$\((steps|params)\.[\w-]+"

    def has_name(path, value):
        is_text = isinstance(value, str) and path[-1] != "description"
        is_dependency = "dependsOn" in path or path[-1] == "parent"
        return is_text and (is_dependency or re.search(name, value))

    unreported = []
    for manifest, path, holder in distinct_locations(has_name, enters_free_form=True):
        holder[path[-1]] = re.sub(rf"{name}|^[\w-]+$", r"\g<0>zz", holder[path[-1]], count=1)
        if "zz" not in complaint(manifest, asks_broker=True):
            unreported.append((path, complaint(manifest, asks_broker=True)))
    assert unreported == []


@pytest.mark.parametrize(("field", "foreign"), FOREIGN_FIELDS)
def test_field_of_another_tool_is_answered_with_ours(field, foreign):
    def is_our_field(path, _):
        return path[-1] == field and "pod" not in path and "podDefaults" not in path

    for manifest, path, holder in distinct_locations(is_our_field):
        holder[foreign] = holder.pop(field)
        assert f"did you mean {field}?" in complaint(manifest), path


def test_lint_also_answers_the_field_of_a_cron_job():
    job = {"queue": "reports", "name": "report", "backoffLimit": 2}
    with pytest.raises(ManifestError, match=r"did you mean maxAttempts\?"):
        schedule_files.to_scheduler(
            resource("JobScheduler", "a", schedule="@daily", jobTemplate=job)
        )


def test_default_of_another_type_advises_setting_the_type():
    params = [{"name": "files", "default": ["a"]}]
    manifest = template(step("a", forEach="$(params.files)"), params=params)
    assert "set the parameter's type" in complaint(manifest, asks_broker=True)
    params[0]["type"] = "Array"
    assert complaint(manifest, asks_broker=True) == ""


@pytest.mark.parametrize(
    ("http", "expected"),
    [
        ({"secretHeaders": {}}, r"did you mean headers\? The valid fields are .*headersFrom"),
        ({"headers": []}, r"headers: must be a mapping, such as \{NAME: VALUE\}"),
    ],
)
def test_error_in_a_request_shows_the_answer(http, expected):
    job = {"http": {"url": "http://localhost/", **http}}
    assert re.search(
        expected, complaint(resource("JobScheduler", "a", schedule="@daily", jobTemplate=job))
    )


def test_condition_that_is_a_string_gets_the_fields_of_a_condition():
    message = complaint(template(step("a", when="$(params.env) == production")))
    assert re.search(r"when: must be a mapping with the fields .*value.*notIn", message)
