"""Pipelines of pods in the test environment, with stubs in place of their containers and
requests.
"""

import json
from datetime import UTC, datetime

import pytest

from anvilmq import Job, errors, testing
from anvilmq.admin import Admin
from anvilmq_proto.v1.flow_template_service_pb2 import (
    DeleteFlowTemplateRequest,
    GetFlowTemplateRequest,
)
from tests.support.manifests import env as variables
from tests.support.manifests import resource, secret, step, template, write

FIELDS = {"resultFrom": "Fields"}
IMPORT = template(
    step("download", job=FIELDS),
    step(
        "load",
        main={"env": variables(FILE="$(params.day)/$(item)"), "args": ["$(FILE)", "$$(FILE)"]},
        job={"maxAttempts": 3},
        forEach="$(steps.download.result.files)",
    ),
    step(
        "alert",
        main={"env": variables(ERROR="$(steps.load.error)")},
        dependsOn=["load"],
        runIf="Failed",
    ),
    name="import",
    params=[{"name": "day"}],
)


@pytest.fixture
def environment(tmp_path):
    return lambda *manifests, app=None, **options: testing.env(
        app, manifests=[write(tmp_path, *manifests)], **options
    )


async def test_environments_with_the_same_manifest_share_no_stubs_or_runs(environment):
    for result in (1, 2):
        async with environment(template(step("a"), name="daily")) as env:
            stub = env.stub("a", result=result)
            run = await env.app.run_template("daily")
            await env.run_until_idle()
            assert await run.state() == "completed"
            assert len(stub.calls) == 1


async def test_each_environment_creates_the_templates_at_its_own_start(environment):
    for year, created_at_ms in ((2031, 1_924_992_000_000), (2030, 1_893_456_000_000)):
        start = datetime(year, 1, 1, tzinfo=UTC)
        async with environment(template(step("a"), name="daily"), start=start) as env:
            admin = Admin(env._loopback)
            stored = await admin.get_flow_template(GetFlowTemplateRequest(name="daily"))
            assert stored.template.created_at_ms == created_at_ms
            await admin.delete_flow_template(DeleteFlowTemplateRequest(name="daily"))


async def test_edited_manifest_is_loaded_again(tmp_path):
    path = tmp_path / "daily.json"
    for name in ("a", "b"):
        path.write_text(json.dumps(template(step(name), name="daily")))
        async with testing.env(manifests=path) as env:
            stub = env.stub(name)
            await env.app.run_template("daily")
            await env.run_until_idle()
            assert len(stub.calls) == 1


def test_every_environment_repeats_the_warnings_of_its_manifests(tmp_path):
    path = tmp_path / "settings.yaml"
    path.write_text("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata: {debug: y}\n")
    for _ in range(2):
        with pytest.warns(UserWarning, match="kubectl reads y and n as booleans"):
            testing.env(manifests=path)


async def test_failed_load_is_retried_with_backoff_and_sends_the_alert(environment):
    async with environment(IMPORT) as env:
        env.stub("download", result={"files": ["a.csv", "b.csv"]})
        load = env.stub("load", error="the disk is full")
        alert = env.stub("alert")
        run = await env.app.run_template("import", {"day": "monday"})
        await env.run_until_idle()
        assert [(call.step, call.env["FILE"]) for call in load.calls] == [
            ("load.0", "monday/a.csv"),
            ("load.1", "monday/b.csv"),
        ]
        assert load.calls[0].command == ["sh", "-ec", "true", "monday/a.csv", "$(FILE)"]
        await env.advance("1h")
        assert sorted(call.attempt for call in load.calls) == [1, 1, 2, 2, 3, 3]
        assert "exited with code 1: the disk is full" in alert.calls[0].env["ERROR"]
        assert await run.state() == "failed"


async def test_item_and_name_take_precedence_over_a_later_pattern(environment):
    async with environment(IMPORT) as env:
        env.stub("download", result={"files": ["a", "b", "c"]})
        env.stub("load.1", result="item")
        env.stub("load", lambda call: call.env["FILE"])
        env.stub("*", error="not used")
        run = await env.app.run_template("import", {"day": "monday"})
        assert await run.result() == {"load": ["monday/a", "item", "monday/c"]}


@pytest.mark.parametrize("wait", ["advance", "result", "exit"])
async def test_step_without_a_stub_is_reported_even_if_it_is_optional(environment, wait):
    async def run_test():
        async with environment(template(step("scan", optional=True))) as env:
            run = await env.app.run_template("pipeline")
            if wait == "advance":
                await env.advance("1m")
            elif wait == "result":
                await run.result()
            assert wait == "exit"

    with pytest.raises(RuntimeError, match=r"step scan has no stub; call env.stub\('scan'\)"):
        await run_test()


async def test_assertion_in_a_stub_fails_the_test_and_another_error_fails_the_step(environment):
    def check(call):
        assert call.data == "expected"

    async with environment(template(step("a", optional=True), step("b"))) as env:
        env.stub("a", check)
        env.stub("b", lambda call: call.env["MISSING"])
        await env.app.run_template("pipeline")
        with pytest.raises(AssertionError, match="expected"):
            await env.run_until_idle()
        failed = {job.node_key: job.finish_message for job in await env.jobs(state="failed")}
        assert "KeyError: 'MISSING'" in failed["b"]


@pytest.mark.parametrize(
    ("source", "result"),
    [
        (None, {"rows": [1, 2]}),
        (None, "42"),
        ("Fields", {"text": "1", "number": 1, "lines": "a\nb", "empty": ""}),
        ("LastLine", ["x" * 5_000]),
        ("LastLineText", "192.0.2.7"),
    ],
)
async def test_result_arrives_unchanged(environment, source, result):
    async with environment(
        template(step("a", job={"resultFrom": source}), result="$(steps.a.result)")
    ) as env:
        env.stub("a", result=result)
        assert await (await env.app.run_template("pipeline")).result() == result


async def test_result_that_kubernetes_would_truncate_fails_its_reader(environment):
    reader = step("b", main={"env": variables(TEXT="$(steps.a.result.text)")})
    async with environment(template(step("a", job=FIELDS), reader)) as env:
        env.stub("*", result={"text": "x" * 4_096})
        with pytest.raises(errors.JobFailed, match="reached the limit of 4,096 bytes"):
            await (await env.app.run_template("pipeline")).result()


async def test_result_that_the_pod_could_not_return_is_a_mistake_in_the_test(environment):
    async with environment(IMPORT) as env:
        env.stub("*", result=["a.csv"])
        await env.app.run_template("import", {"day": "monday"})
        with pytest.raises(TypeError, match=r"step download .* must be an object"):
            await env.run_until_idle()


async def test_permanent_exit_code_is_not_retried(environment):
    async with environment(
        template(step("a", job={"maxAttempts": 3, "permanentExitCodes": [2]}))
    ) as env:
        stub = env.stub("a", error="bad input", exit_code=2)
        await env.app.run_template("pipeline")
        await env.advance("1h")
        assert len(stub.calls) == 1


async def test_stubs_take_simulated_time_beside_each_other(environment):
    async with environment(template(step("a", forEach=list(range(20)))), concurrency=1) as env:
        env.stub("a", duration="5m")
        run = await env.app.run_template("pipeline")
        await env.advance("299s")
        assert await run.state() == "waiting_children"
        await env.advance("1s")
        assert await run.state() == "completed"


async def test_waiting_for_a_stub_that_takes_time_suggests_advance(environment):
    async with environment(template(step("a"))) as env:
        env.stub("a", duration="5m")
        with pytest.raises(RuntimeError, match=r"env\.advance"):
            await (await env.app.run_template("pipeline")).result()


@pytest.mark.parametrize(
    ("limit", "attempts", "message"),
    [
        ({"activeDeadlineSeconds": 60}, 1, "exceeded its deadline of 60"),
        ({"attemptTimeoutSeconds": 60}, 3, "step 'a' failed"),
    ],
)
async def test_slow_stub_meets_the_limit_of_the_job_or_of_each_attempt(
    environment, limit, attempts, message
):
    async with environment(template(step("a", job={"maxAttempts": 3, **limit}))) as env:
        stub = env.stub("a", duration="1h")
        run = await env.app.run_template("pipeline")
        await env.advance("10m")
        assert len(stub.calls) == attempts
        with pytest.raises(errors.JobFailed, match=message):
            await run.result()


async def test_request_is_recorded_and_not_sent(environment):
    request = {
        "url": "http://localhost:1/hook",
        "headers": {"X-Team": "shop"},
        "headersFrom": {"secretName": "hook"},
    }
    notify = {"name": "notify", "job": {"http": request, "data": {"run": "monday"}}}
    async with environment(template(notify), secret("hook", Authorization="Bearer abc")) as env:
        stub = env.stub("notify", result={"ok": True})
        assert await (await env.app.run_template("pipeline")).result() == {"notify": {"ok": True}}
        sent = stub.calls[0].request
        assert (sent.method, sent.url, json.loads(sent.body)) == (
            "POST",
            "http://localhost:1/hook",
            {"run": "monday"},
        )
        assert sent.headers.items() >= {"X-Team": "shop", "Authorization": "Bearer abc"}.items()


async def test_stubbed_pod_gets_the_secrets_in_the_manifests_and_needs_no_others(environment):
    sources = [{"secretRef": {"name": name}} for name in ("database", "missing")]
    async with environment(
        template(step("a", main={"envFrom": sources})), secret("database", USER="shop")
    ) as env:
        stub = env.stub("a")
        await (await env.app.run_template("pipeline")).result()
        assert stub.calls[0].env["USER"] == "shop"


async def test_handlers_of_the_app_run_unless_they_are_stubbed(app, environment):

    @app.job(queue="shop")
    async def double(job: Job, number: int) -> int:
        return 2 * number

    @app.job(queue="shop")
    async def charge(job: Job, cents: int) -> None:
        raise AssertionError("the stub must replace this handler")

    def call(name, queue, data):
        return {"name": name, "job": {"queue": queue, "name": name, "dataJSON": json.dumps(data)}}

    steps = [
        step("count"),
        call("double", "shop", "$(steps.count.result)"),
        call("charge", "shop", "$(steps.double.result)"),
    ]
    steps += [
        call("audit", "shop", "$(steps.charge.result)"),
        call("mail", "other", "$(steps.audit.result)"),
    ]
    async with environment(template(*steps), app=app) as env:
        env.stub("count", result=4)
        for name in ("charge", "audit", "mail"):
            env.stub(name, lambda call: call.data + 1)
        assert await (await app.run_template("pipeline")).result() == {"mail": 11}


def test_schedule_follows_the_clock_in_a_blocking_test(tmp_path):
    pod = step("unused", main={"env": variables(FORMAT="$(data.format)")})["job"]["pod"]
    nightly = resource(
        "JobScheduler",
        "report",
        everySeconds=3_600,
        jobTemplate={"pod": pod, "data": {"format": "csv"}},
    )
    with testing.env_sync(manifests=write(tmp_path, nightly)) as env:
        stub = env.stub("report")
        env.advance("3h")
        assert [call.env["FORMAT"] for call in stub.calls] == ["csv"] * 3


async def test_handlers_of_a_pool_and_nested_steps_are_stubbed_by_their_paths(environment):
    handler = {"name": "convert", "pod": step("unused")["job"]["pod"]}
    inner = template({"name": "convert", "job": {"queue": "etl", "name": "convert"}}, name="inner")
    outer = template({"name": "each", "forEach": [1, 2], "template": {"name": "inner"}})
    async with environment(
        outer, inner, resource("WorkerPool", "etl", queues=["etl"], handlers=[handler])
    ) as env:
        stub = env.stub("each.convert")
        await (await env.app.run_template("pipeline")).result()
        assert sorted(call.step for call in stub.calls) == ["each.0.convert", "each.1.convert"]
        assert stub.calls[0].pod["metadata"]["labels"]["anvilmq.io/pool"] == "etl"
        with pytest.raises(
            ValueError,
            match=r"step each runs a template; stub the steps inside it, as in 'each\.\*'",
        ):
            env.stub("each")


async def test_misspelled_step_is_refused(environment):
    async with environment(IMPORT) as env:
        with pytest.raises(
            ValueError, match="no step matches 'lode'; use one of download, load, alert"
        ):
            env.stub("lode")


def test_printed_call_hides_the_fields_that_can_hold_a_secret():
    request = testing.StubRequest(
        "POST", "https://example.com/hunter2", {"Authorization": "hunter2"}, None
    )
    call = testing.StubCall(
        "load.0", 2, env={"PASSWORD": "hunter2"}, command=["hunter2"], request=request
    )
    assert repr(call) == "<StubCall load.0, attempt 2>"
    assert repr(request) == "<StubRequest POST>"
