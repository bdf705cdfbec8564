"""A first guess that would run, but give a wrong result, gets a warning whose remedy works."""

import subprocess

import pytest

from tests.support.manifests import container, env, resource, step, template
from tests.unit.manifests.author import (
    AWKWARD,
    VOLUME,
    WHO,
    Author,
    greeting,
    reading,
    replaced,
)


@pytest.fixture
def author(tmp_path):
    return Author(tmp_path)


def output_of(call):
    (main,) = call.pod["spec"]["containers"]
    return subprocess.check_output([*main["command"], *main["args"]], text=True)


def shell(*args):
    return {"command": ["sh", "-c"], "args": list(args)}


@pytest.mark.parametrize(
    ("mistake", "corrected", "output"),
    [
        (["echo one", "echo two"], ["echo one\necho two"], "one\ntwo\n"),
        (["echo", "hello"], ["echo hello"], "hello\n"),
        (["echo", "sh", "hello"], ['echo "$@"', "sh", "hello"], "hello\n"),
    ],
)
async def test_arguments_that_a_script_ignores(author, mistake, corrected, output):
    remedy = 'put the whole script in one string, or read them with "$0" and "$@"'
    author.reads(remedy, template(step("say", main=shell(*mistake))))
    calls = await author.run(template(step("say", main=shell(*corrected))))
    assert output_of(calls["say"]) == output


@pytest.mark.parametrize("script", ["source /secrets/env", ". /secrets/env"])
@pytest.mark.parametrize("command", ["./migrate", "python migrate.py"])
def test_command_after_a_sourced_file_is_ignored(author, script, command):
    document = template(step("say", main=shell(script, command)))
    author.reads("put the whole script in one string", document)


def test_arguments_that_a_schedulers_script_ignores(author):
    job = step("say", main=shell("echo", "hello"))["job"]
    scheduler = resource("JobScheduler", "say", schedule="@daily", jobTemplate=job)
    author.reads("put the whole script in one string", scheduler)


@pytest.mark.parametrize(
    "args",
    [
        ["echo $0", "one"],
        ['echo "${1:-none}"', "sh", "one"],
        ["for name; do echo $name; done", "sh", "one"],
        [". /scripts/load.sh", "sh", "one"],
        ["source /scripts/load.sh", "load", "--full"],
        [". /scripts/load.sh", "/scripts/load.sh"],
        ['. "$SCRIPTS/load.sh"', "/scripts/load.sh"],
        ["source /scripts/load.sh", "nightly-import"],
        ["true", "--"],
    ],
)
def test_script_that_may_read_its_arguments_has_no_warning(author, args):
    assert author.warnings(template(step("say", main=shell(*args)))) == []


@pytest.mark.parametrize("source", ["LastLine", "TerminationMessage"])
async def test_result_that_is_only_printed(author, source):
    def build(**job):
        return template(step("count", "echo 3", job=job), reading("say", "$(steps.count.result)"))

    author.reads("set resultFrom: LastLine", build())
    author.reads("or else resultFrom: TerminationMessage", build())
    assert (await author.run(build(resultFrom=source), result=3))["say"].env["V"] == "3"


@pytest.mark.parametrize(
    "script",
    [
        'echo 3 > "$ANVILMQ_RESULT_FILE"\necho done',
        "echo start; count-rows",
        "count-rows\necho done",
    ],
)
def test_script_that_may_write_its_result_has_no_warning(author, script):
    manifest = template(step("count", script), reading("say", "$(steps.count.result)"))
    warnings = author.warnings(manifest)
    assert warnings == []


@pytest.mark.parametrize(
    "mistake",
    [
        "$(who)",
        "${params.who}",
        "{{ params.who }}",
        "$params.who",
        "$( params.who )",
        "$(params.who",
    ],
)
async def test_parameter_in_another_syntax(author, mistake):
    author.reads("write $(params.who)", greeting(mistake))
    assert (await author.run(greeting("$(params.who)")))["say"].env["V"] == AWKWARD


async def test_text_that_only_resembles_a_parameter(author):
    author.reads("for the text itself, write $$(who)", greeting("$(who)"))
    assert (await author.run(greeting("$$(who)")))["say"].env["V"] == "$(who)"


def test_variable_in_a_quantity(author):
    def build(memory):
        main = {"resources": {"limits": {"memory": memory}}}
        return template(
            step("say", main=main),
            params=[{"name": "memory", "default": "1Gi"}],
            result="$(params.memory)",
        )

    author.reads("use '$(params.NAME)'", build("$(attempt)00Mi"))
    assert author.warnings(build("$(params.memory)")) == []


async def test_variable_that_is_defined_too_late(author):
    def build(variables):
        return template(step("say", main={"env": variables}), params=WHO)

    variables = env(V="hello $(WHO)", WHO="$(params.who)")
    author.reads("move WHO above it", build(variables))
    assert (await author.run(build(variables[::-1])))["say"].env["V"] == f"hello {AWKWARD}"


async def test_container_that_misses_its_defaults(author):
    defaults = {"spec": {"containers": [container() | {"env": env(V="shared")}]}}
    manifest = template(step("say", main={"name": "build"}), podDefaults=defaults)
    author.reads("rename it to 'main'", manifest)
    calls = await author.run(replaced(manifest, '"build"', '"main"'))
    assert calls["say"].env["V"] == "shared"

    author.reads("add {name: main} to the step's containers", manifest)
    manifest["spec"]["steps"][0]["job"]["pod"]["spec"]["containers"].append({"name": "main"})
    assert author.warnings(manifest) == []


def claim_of(call):
    (volume,) = [one for one in call.pod["spec"]["volumes"] if one["name"] == "anvilmq-workspace"]
    return volume["persistentVolumeClaim"]["claimName"]


async def test_directory_that_is_not_a_workspace(author):
    def build(job=(), **spec):
        main = {"workingDir": "/workspace"}
        first = step("dump", main=main, job=job)
        return template(first, step("upload", "ls /workspace/out", dependsOn=["dump"]), **spec)

    author.reads("add workspace: {size: 1Gi} to the template", build())
    calls = await author.run(build(workspace=VOLUME))
    assert claim_of(calls["dump"]) == claim_of(calls["upload"])
    author.reads("or else workspace: false", build())
    assert author.warnings(build(job={"workspace": False})) == []


async def test_nested_template_that_does_not_ask_for_the_workspace(author):
    nested = {"name": "send", "template": {"name": "inner"}, "dependsOn": ["dump"]}
    outer = template(step("dump"), nested, workspace=VOLUME)
    upload = step("upload", "ls /workspace")
    author.reads("add workspace: {} to it", outer, template(upload, name="inner"))
    calls = await author.run(outer, template(upload, name="inner", workspace={}))
    assert len({claim_of(call) for call in calls.values()}) == 1


async def test_nested_template_that_does_not_wait_for_the_files(author):
    def build(**fields):
        nested = {"name": "send", "template": {"name": "inner"}, **fields}
        inner = template(step("upload"), name="inner", workspace={})
        return template(step("dump"), nested, workspace=VOLUME), inner

    author.reads("add dependsOn: [dump]", *build())
    assert list(await author.run(*build(dependsOn=["dump"]), failing=["dump"])) == ["dump"]


async def test_step_that_waits_only_for_a_step_without_files(author):
    def build(*awaited, **fields):
        ask = step("ask", job={"workspace": False})
        ship = step("ship", dependsOn=list(awaited))
        return template(step("build", **fields), ask, ship, workspace=VOLUME)

    author.reads("add build to its dependsOn", build("ask"))
    assert "ship" not in await author.run(build("ask", "build"), failing=["build"])
    author.reads("or else give step 'build' dependsOn: []", build("ask"))
    assert author.warnings(build("ask", dependsOn=[])) == []


@pytest.mark.parametrize("run_if", ["Failed", "Finished"])
async def test_handler_that_needs_the_result_of_the_failed_step(author, run_if):
    manifest = template(step("a"), reading("undo", "$(steps.a.result.id)", runIf=run_if))
    author.reads("write $(steps.a.result?) instead", manifest)
    calls = await author.run(replaced(manifest, ".result", ".result?"), failing=["a"])
    assert calls["undo"].env["V"] == "null"


async def test_clean_up_that_needs_the_result_of_a_step(author):
    def build(reference, **fields):
        return template(step("create"), **{"finally": [reading("destroy", reference, **fields)]})

    author.reads("write $(steps.create.result?)", build("$(steps.create.result.id)"))
    calls = await author.run(build("$(steps.create.result?.id)"), failing=["create"])
    assert calls["destroy"].env["V"] == "null"
    author.reads("or else add create to its dependsOn", build("$(steps.create.result.id)"))
    deliberate = build("$(steps.create.result)", dependsOn=["create"])
    assert "destroy" not in await author.run(deliberate, failing=["create"])
    assert "destroy" in await author.run(deliberate)


def test_handler_may_need_the_result_of_an_earlier_step(author):
    undo = reading("undo", "$(steps.create.result)", runIf="Failed", dependsOn=["use"])
    assert author.warnings(template(step("create"), step("use", dependsOn=["create"]), undo)) == []


async def test_step_after_a_handler_of_failure(author):
    def build(**fields):
        undo = step("undo", dependsOn=["a"], runIf="Failed")
        return template(step("a"), undo, step("page", dependsOn=["undo"], **fields))

    author.reads("write when: {value: $(steps.undo.state), in: [completed]}", build())
    corrected = build(when={"value": "$(steps.undo.state)", "in": ["completed"]})
    assert "page" not in await author.run(corrected)
    assert "page" in await author.run(corrected, failing=["a"])
    author.reads("or else runIf: Succeeded", build())
    assert "page" in await author.run(build(runIf="Succeeded"))


async def test_parameter_in_a_request(author):
    def build(url, **job):
        return template({"name": "call", "job": {"http": {"url": url}, **job}}, params=WHO)

    author.reads("pass the value in the job's data", build("https://example.com/$(params.who)"))
    calls = await author.run(build("https://example.com/", data={"who": "$(params.who)"}))
    assert calls["call"].data == {"who": AWKWARD}
