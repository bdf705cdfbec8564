"""Each warning's remedy, applied as written, removes the warning and gives the intended result."""

import copy
import json
import re
from datetime import UTC, date, datetime, timedelta

import pytest

from anvilmq import testing
from anvilmq_common import references
from anvilmq_local import bundle
from anvilmq_manifests import pitfalls
from anvilmq_manifests.specs import ManifestError
from tests.support.manifests import env, resource, step, template, write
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


@pytest.mark.parametrize(
    ("mistake", "remedy"),
    [
        ("$(param.who)", "use '$(params.NAME)'"),
        ("$(inputs.parameters.who)", "use '$(params.NAME)'"),
        ("$(workflow.parameters.who)", "use '$(params.NAME)'"),
        ("$(run.who)", "use '$(params.NAME)'"),
        ("$(params)", "as in $(params.NAME)"),
        ("${{ inputs.who }}", "such as $(params.NAME)"),
        ("{{inputs.parameters.who}}", "the guide to migrating"),
        ("$(params['who'])", "the guide to migrating"),
    ],
)
async def test_wrong_spelling_of_a_parameter(author, mistake, remedy):
    author.reads(remedy, greeting(mistake))
    assert (await author.run(greeting("$(params.who)")))["say"].env["V"] == AWKWARD


@pytest.mark.parametrize("text", ["$(workflow.status)", "$(run.status)"])
async def test_text_that_is_meant_literally(author, text):
    author.reads(f"for the text itself, write ${text}", greeting(text))
    assert (await author.run(greeting(f"${text}")))["say"].env["V"] == text


async def test_dotted_variable_from_a_config_map(author):
    settings = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}}
    settings["data"] = {"app.mode": AWKWARD}
    main = {"envFrom": [{"configMapRef": {"name": "settings"}}], "env": env(V="$(app.mode)")}
    author.reads("list it in env too", template(step("say", main=main)))
    source = {"configMapKeyRef": {"name": "settings", "key": "app.mode"}}
    main["env"].insert(0, {"name": "app.mode", "valueFrom": source})
    calls = await author.run(template(step("say", main=main)), settings)
    assert calls["say"].env["V"] == AWKWARD


async def test_undeclared_parameter(author):
    manifest = template(reading("say", "$(params.who)"))
    author.reads("add it to params", manifest)
    manifest["spec"]["params"] = WHO
    assert (await author.run(manifest))["say"].env["V"] == AWKWARD


async def test_unused_parameter(author):
    author.reads("write $(params.who) in", template(step("say"), params=WHO))
    calls = await author.run(template(reading("say", "$(params.who)"), params=WHO))
    assert calls["say"].env["V"] == AWKWARD


async def test_field_of_a_string_parameter(author):
    manifest = greeting("$(params.who.name)")
    author.reads("give it the type Object", manifest)
    manifest["spec"]["params"] = [{"name": "who", "type": "Object", "default": {"name": AWKWARD}}]
    assert (await author.run(manifest))["say"].env["V"] == AWKWARD


async def test_item_outside_a_loop(author):
    author.reads("add forEach", template(reading("say", "$(item)")))
    manifest = template(reading("say", "$(item)", forEach=["$(params.who)"]), params=WHO)
    assert (await author.run(manifest))["say.0"].env["V"] == AWKWARD


async def test_state_of_the_flow_outside_finally(author):
    report = reading("report", "$(flow.state)")
    author.reads("move the step to finally", template(step("a"), report))
    calls = await author.run(template(step("a"), **{"finally": [report]}))
    assert calls["report"].env["V"] == "completed"


@pytest.mark.parametrize(
    ("mistake", "remedy"),
    [
        ("$(steps.frist.result)", "correct the name"),
        ("$(steps.say.result)", "refer to an earlier step"),
        ("$(steps.first.items)", "use its result"),
        ("$(steps.first.output)", "'$(steps.NAME.result)'"),
        ("$(step.first.result)", "'$(steps.NAME.result)'"),
    ],
)
async def test_wrong_reference_to_a_step(author, mistake, remedy):
    author.reads(remedy, template(step("first"), reading("say", mistake)))
    corrected = template(step("first"), reading("say", "$(steps.first.result)"))
    assert (await author.run(corrected, result=AWKWARD))["say"].env["V"] == AWKWARD


async def test_data_that_is_not_an_object(author):
    manifest = template(reading("say", "$(params.who)", job={"dataJSON": "[1]"}), params=WHO)
    author.reads("move the data into a field of an object", manifest)
    call = (await author.run(replaced(manifest, '"[1]"', '"{\\"rows\\": [1]}"')))["say"]
    assert (call.env["V"], call.data) == (AWKWARD, {"rows": [1]})


async def test_subscript(author):
    manifest = template(step("first"), reading("say", "$(steps.first.result.files[0])"))
    author.reads("write $(steps.first.result.files.0)", manifest)
    calls = await author.run(replaced(manifest, "files[0]", "files.0"), result={"files": [AWKWARD]})
    assert calls["say"].env["V"] == AWKWARD


async def test_reference_in_a_default(author):
    params = [{"name": "id", "default": "$(run.id)"}]
    author.reads(
        "use the reference in the steps", template(reading("say", "$(params.id)"), params=params)
    )
    variables = (await author.run(template(reading("say", "$(run.id)"))))["say"].env
    assert variables["V"] == variables["ANVILMQ_JOB_FLOW_ID"]


async def test_reference_in_a_sub_path(author):
    mount = {"name": "anvilmq-workspace", "mountPath": "/part"}
    main = {"volumeMounts": [mount | {"subPath": "$(params.part)"}]}
    spec = {"params": [{"name": "part", "default": "one"}], "workspace": VOLUME}
    author.reads("write $(VARIABLE) in subPathExpr", template(step("say", main=main), **spec))
    main = {"volumeMounts": [mount | {"subPathExpr": "$(PART)"}], "env": env(PART="$(params.part)")}
    call = (await author.run(template(step("say", main=main), **spec)))["say"]
    assert call.env["PART"] == "one"


async def test_reference_in_a_field_that_supports_none(author):
    misplaced = step("say", main={"workingDir": "$(params.who)"})
    author.reads("references work only in a pod's variables", template(misplaced, params=WHO))
    assert (await author.run(greeting("$(params.who)")))["say"].env["V"] == AWKWARD


async def test_reference_with_too_many_fields(author):
    def build(fields):
        params = [{"name": "tree", "type": "Object", "default": {"a": {"a": 1}}}]
        return template(reading("say", f"$(params.tree{fields})"), params=params)

    author.reads("select a larger part", build(".a" * (references.MAX_FIELDS + 1)))
    calls = await author.run(build(".a"))
    assert calls["say"].env["V"] == '{"a":1}'


async def test_repository_of_an_image_in_a_scheduler(author):
    def build(image):
        job = step("a", main={"image": image}, job={"data": {"tag": "2", "image": "app:2"}})["job"]
        return resource("JobScheduler", "often", schedule="@manual", jobTemplate=job)

    author.reads("only the tag or digest can be a reference", build("$(data.image)"))
    (call,) = (await author.run(build("app:$(data.tag)"), scheduler="often")).values()
    assert call.pod["spec"]["containers"][0]["image"] == "app:2"


async def test_letter_that_kubectl_reads_as_a_boolean(tmp_path):
    path = write(tmp_path, template(reading("say", "y")))
    (warning,) = bundle.load([path]).file_warnings
    assert warning.endswith("put them in quotes")
    path.write_text(path.read_text().replace("value: y", 'value: "y"'))
    assert bundle.load([path]).file_warnings == []
    async with testing.env(manifests=[path]) as environment:
        stub = environment.stub("say")
        await (await environment.app.run_template("pipeline")).result()
    assert stub.calls[0].env["V"] == "y"


async def test_name_without_its_list(author):
    account = step("say", spec={"serviceAccountName": "$(params.account)"})
    manifest = template(account, params=[{"name": "account", "default": "reader"}])
    author.reads("allowedNames.serviceAccounts", manifest)
    manifest["spec"]["allowedNames"] = {"serviceAccounts": ["reader"]}
    assert (await author.run(manifest))["say"].pod["spec"]["serviceAccountName"] == "reader"


@pytest.mark.parametrize(
    ("image", "default", "allowed"),
    [
        ("example.com/app:$(params.image)", "1", "example.com/app:1"),
        ("$(params.image)", "example.com/app:1", "example.com/app:1*"),
    ],
)
async def test_image_version_that_escapes_its_list(author, image, default, allowed):
    def build(image, default, allowed):
        return template(
            step("say", main={"image": image}),
            params=[{"name": "image", "default": default}],
            allowedNames={"images": [allowed]},
        )

    author.reads("list each tag or digest without a wildcard", build(image, default, allowed))
    listed = "example.com/app:1"
    call = (await author.run(build("$(params.image)", listed, listed)))["say"]
    assert call.pod["spec"]["containers"][0]["image"] == listed
    assert await author.run(build("$(params.image)", f"{listed}0", listed), failing=["say"]) == {}


@pytest.mark.parametrize(
    ("when", "remedy"),
    [
        ({"value": "params.who", "notIn": ["Ann"]}, "as in value: $(params.NAME)"),
        ({"value": "$(run.id)", "notIn": ["$(params.who)"]}, "put it in value"),
    ],
)
async def test_condition_that_does_not_read_its_parameter(author, when, remedy):
    spec = {"params": [{"name": "who", "default": "Ann"}], "result": "$(params.who)"}
    author.reads(remedy, template(step("say", when=when), **spec))
    corrected = step("say", when={"value": "$(params.who)", "notIn": ["Ann"]})
    assert await author.run(template(corrected, **spec)) == {}


async def test_gate_after_an_optional_step(author):
    manifest = template(
        step("scan", optional=True),
        reading("gate", "$(steps.scan.result)"),
        step("publish", dependsOn=["gate"]),
    )
    author.reads("remove optional from step 'scan', or write $(steps.scan.result?)", manifest)
    calls = await author.run(replaced(manifest, ".result", ".result?"), failing=["scan"])
    assert calls["gate"].env["V"] == "null"
    del manifest["spec"]["steps"][0]["optional"]
    assert list(await author.run(manifest, failing=["scan"])) == ["scan"]


async def test_missing_result_that_overrules_another_condition(author):
    either = [
        {"value": "$(params.force)", "in": [True]},
        {"value": "$(steps.check.result)", "in": [1]},
    ]
    manifest = template(
        step("check", optional=True),
        step("deploy", when={"any": either}),
        params=[{"name": "force", "type": "Boolean", "default": True}],
    )
    author.reads("write $(steps.check.result?)", manifest)
    assert "deploy" in await author.run(
        replaced(manifest, ".result", ".result?"), failing=["check"]
    )


async def test_result_that_a_clean_up_inherits(author):
    defaults = {"spec": {"containers": [{"name": "main", "env": env(V="$(steps.a.result)")}]}}
    manifest = template(reading("a", ""), podDefaults=defaults, **{"finally": [step("tidy")]})
    author.reads("or write $(steps.a.result?)", manifest)
    calls = await author.run(replaced(manifest, ".result", ".result?"), failing=["a"])
    assert calls["tidy"].env["V"] == "null"


async def test_steps_that_share_a_workspace_in_no_order(author):
    def build(**fields):
        return template(step("dump"), step("upload", **fields), workspace=VOLUME)

    author.reads(
        "add dependsOn: [dump] if it needs that step's files, or else dependsOn: []", build()
    )
    assert "upload" not in await author.run(build(dependsOn=["dump"]), failing=["dump"])
    assert sorted(await author.run(build(dependsOn=[]))) == ["dump", "upload"]


async def test_nested_runs_that_share_a_volume(author):
    def claims(calls):
        volumes = [volume for call in calls.values() for volume in call.pod["spec"]["volumes"]]
        return {json.dumps(volume) for volume in volumes if volume["name"] == "anvilmq-workspace"}

    outer = template({"name": "each", "forEach": [1, 2], "template": {"name": "inner"}})
    inner = template(step("a"), name="inner", workspace=VOLUME)
    author.reads("set workspace.private in the nested template", outer, inner)
    private = template(step("a"), name="inner", workspace=VOLUME | {"private": True})
    assert len(claims(await author.run(outer, private))) == 2
    outer["spec"]["workspace"] = VOLUME
    assert len(claims(await author.run(outer, inner))) == 1


async def test_nested_template_that_needs_the_outer_slot(author):
    outer = template({"name": "a", "template": {"name": "inner"}}, concurrency={"name": "database"})
    inner = template(step("migrate"), name="inner", concurrency={"name": "database"})
    author.reads("give them different names", outer, inner)
    assert list(await author.run(outer, replaced(inner, "database", "migration"))) == ["a.migrate"]


async def test_scheduler_that_replaces_runs_with_a_workspace(author):
    flow = {"templateRef": {"name": "pipeline"}}
    scheduler = resource(
        "JobScheduler", "often", schedule="@manual", concurrencyPolicy="Replace", flow=flow
    )
    manifest = template(step("a"), workspace=copy.copy(VOLUME))
    author.reads("set workspace.keepFailedSeconds in FlowTemplate pipeline", scheduler, manifest)
    manifest["spec"]["workspace"]["keepFailedSeconds"] = 60
    assert list(await author.run(scheduler, manifest, scheduler="often")) == ["a"]


@pytest.mark.parametrize(
    "fields",
    [
        {"main": {"env": env(V="$(run.date)")}},
        {"main": {"command": ["echo"], "args": ["$(run.date)"]}},
        {"job": {"data": {"day": "$(run.date)"}}},
        {"job": {"dataJSON": '"$(run.date)"'}},
    ],
)
async def test_run_date_in_the_pod_of_a_scheduler(author, fields):
    timing = {"schedule": "30 0 * * *", "timeZone": "Asia/Tokyo"}
    mistake = resource("JobScheduler", "nightly", jobTemplate=step("a", **fields)["job"], **timing)
    author.reads("read the variable ANVILMQ_JOB_TICK_DATE instead", mistake)
    scheduler = resource("JobScheduler", "nightly", jobTemplate=step("a")["job"], **timing)
    async with testing.env(manifests=[write(author.directory, scheduler)]) as environment:
        stub = environment.stub("*", result="done")
        tick = datetime(2020, 12, 28, 15, 30, tzinfo=UTC)
        await environment.app.backfill("nightly", start=tick, end=tick + timedelta(hours=1))
    [call] = stub.calls
    assert call.env["ANVILMQ_JOB_TICK_AT"] == "2020-12-28T15:30:00Z"
    assert call.env["ANVILMQ_JOB_TICK_DATE"] == "2020-12-29"


async def test_run_date_in_the_request_of_a_scheduler(author):
    job = {"http": {"url": "http://reports.example/build"}}
    timing = {"schedule": "30 0 * * *", "timeZone": "Asia/Tokyo"}
    mistake = resource(
        "JobScheduler", "nightly", jobTemplate=job | {"data": {"day": "$(run.date)"}}, **timing
    )
    author.reads("read the request's header AnvilMQ-Job-Tick-Date instead", mistake)
    scheduler = resource("JobScheduler", "nightly", jobTemplate=job, **timing)
    async with testing.env(manifests=[write(author.directory, scheduler)]) as environment:
        stub = environment.stub("*", result="done")
        await environment.app.backfill("nightly", date(2020, 12, 29), date(2020, 12, 30))
    headers = {name.lower(): value for name, value in stub.calls[0].request.headers.items()}
    assert headers["anvilmq-job-tick-date"] == "2020-12-29"


def test_advice_for_a_template_names_what_a_flow_lacks(author):
    job = step("a", main={"env": env(V="$(run.id)")})["job"]
    scheduler = resource(
        "JobScheduler", "nightly", schedule="30 0 * * *", timeZone="Asia/Tokyo", jobTemplate=job
    )
    with pytest.raises(ManifestError) as rejection:
        author.warnings(scheduler)
    warning = str(rejection.value)
    assert "a flow has no waitingRuns Latest" in warning


@pytest.mark.parametrize(
    "fields",
    [
        {"main": {"env": env(V="$(run.date)")}},
        {"main": {"command": ["echo"], "args": ["$(run.date)"]}},
        {"job": {"data": {"day": "$(run.date)"}}},
        {"job": {"dataJSON": '"$(run.date)"'}},
        {"job": {"labels": {"day": "$(run.date)"}}},
    ],
)
async def test_reference_of_a_step_in_a_scheduler(author, fields):
    scheduler = resource(
        "JobScheduler", "often", schedule="@manual", jobTemplate=step("a", **fields)["job"]
    )
    author.reads("move the job into a template, and run that with flow.templateRef", scheduler)
    del scheduler["spec"]["jobTemplate"]
    scheduler["spec"]["flow"] = {"templateRef": {"name": "pipeline"}}
    calls = await author.run(scheduler, template(reading("a", "$(run.date)")), scheduler="often")
    assert re.fullmatch(r"\d{4}-\d\d-\d\d", calls["a"].env["V"])


@pytest.mark.parametrize("depends_on", [[], ["work"]])
async def test_clean_up_that_is_meant_for_a_success(author, depends_on):
    def build(**fields):
        return template(step("work"), **{"finally": [step("cheer", **fields)]})

    author.reads(
        "write when: {value: $(flow.state), in: [completed]}",
        build(runIf="Succeeded", dependsOn=depends_on),
    )
    corrected = build(runIf="Succeeded", when={"value": "$(flow.state)", "in": ["completed"]})
    assert "cheer" in await author.run(corrected)
    assert "cheer" not in await author.run(corrected, failing=["work"])


@pytest.mark.parametrize(
    ("result_from", "listed", "remedy", "corrected"),
    [
        ("LastLine", "false", "write false without quotes", False),
        ("TerminationMessage", "0", "write 0 without quotes", 0),
        ("LastLineText", False, 'write "false" with quotes', "false"),
    ],
)
async def test_condition_that_lists_another_type_than_a_pod_returns(
    author, result_from, listed, remedy, corrected
):
    def build(*options):
        when = {"value": "$(steps.check.result)", "in": list(options)}
        return template(step("check", job={"resultFrom": result_from}), step("act", when=when))

    author.reads(remedy, build(listed))
    assert author.warnings(build(listed, corrected)) == []
    assert "act" in await author.run(build(corrected), result=corrected)


async def test_group_that_two_templates_name(author):
    def build(name, **spec):
        return template(step("migrate", job={"groupId": "database"}), name=name, **spec)

    first, second = author.warnings(build("pipeline"), build("other"))
    assert "give the templates the same concurrency.name" in first
    assert "other and pipeline each have their own queue" in second
    assert author.warnings(build("pipeline"), replaced(build("other"), "database", "own")) == []
    slot = {"name": "database"}
    manifests = [build("pipeline", concurrency=slot), build("other", concurrency=slot)]
    async with testing.env(manifests=[write(author.directory, *manifests)]) as environment:
        stub = environment.stub("*", duration="1h")
        for name in ("pipeline", "other"):
            await environment.app.run_template(name)
        await environment.advance("59m")
        assert len(stub.calls) == 1
        await environment.advance("2h")
        assert len(stub.calls) == 2


@pytest.mark.parametrize(
    ("main", "remedy"),
    [
        ({"env": env(V="$(params.who)")}, "pass the value in the job's data"),
        ({"command": ["echo"], "args": ["$(params.who)"]}, "pass the value in the job's data"),
        ({"env": env(V="$(dta.who)")}, "use '$(data.FIELD)'"),
        ({"env": env(V="{{inputs.parameters.who}}")}, "the guide to migrating"),
        ({"command": ["sh", "-c", "echo $(data.who)"]}, "put it in the value of a variable"),
    ],
)
async def test_reference_in_a_pool(author, main, remedy):
    def pool(main):
        handler = {"name": "say", "pod": step("say", main=main)["job"]["pod"]}
        return resource("WorkerPool", "batch", queues=["batch"], handlers=[handler])

    job = {"queue": "batch", "name": "say", "data": {"who": "$(params.who)"}}
    manifest = template({"name": "say", "job": job}, params=WHO)
    author.reads(remedy, manifest, pool(main))
    calls = await author.run(manifest, pool({"env": env(V="$(data.who)")}))
    assert calls["say"].env["V"] == AWKWARD


@pytest.mark.parametrize(
    ("steps", "warned"),
    [
        ([step("a"), step("b"), step("merge", dependsOn=["a", "b"])], []),
        ([step("a"), reading("b", "$(steps.a.result)")], []),
        ([step("a"), step("b", job={"workspace": False})], []),
        ([step("a"), step("ask", job={"workspace": False}, dependsOn=["a"]), reading("b", "$(steps.ask.result)")], []),
        ([step("a"), step("b"), {"name": "c", "template": {"name": "t"}, "dependsOn": ["a", "b"]}], []),
        ([step("a"), step("b"), step("c", dependsOn=["b"])], [1]),
        ([step("a"), step("b"), step("c", job={"workspace": False}, dependsOn=["a", "b"])], [1]),
        ([step("a"), step("b", dependsOn=["a"]), step("c")], [2]),
    ],
)  # fmt: skip
def test_only_a_step_that_is_unrelated_to_the_earlier_ones_needs_an_order(steps, warned):
    warnings = pitfalls.warnings("FlowTemplate", {"steps": steps, "workspace": VOLUME}, {})
    assert [warning.partition(":")[0] for warning in warnings] == [
        f"spec.steps[{index}]" for index in warned
    ]
