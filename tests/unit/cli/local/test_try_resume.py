"""`anvilmq try --resume` with requests and stubs, which need no container engine."""

import json
import re
import stat

import pytest

from anvilmq_cli import exits
from anvilmq_cli.local import saved_runs
from anvilmq_cli.local.reporting import OtherLogs
from tests.support.manifests import env, resource, secret, step, template
from tests.unit.cli.local.trying import PASSWORD, write_app


def chain(server, third="broken", first="a", **spec):
    """Return a pipeline of four requests, with the paths of the first and the third."""
    steps = [
        server.step("a", first),
        server.step("b", dependsOn=["a"]),
        server.step("c", third, dependsOn=["b"]),
        server.step("d", dependsOn=["c"]),
    ]
    return [template(*steps, **spec)]


def resume(run, server, manifests, *arguments, code=0):
    """Resume a run, and return the paths of its requests and its stderr."""
    server.paths.clear()
    actual, _, err = run(manifests, "--resume", *arguments)
    assert actual == code, err
    return list(server.paths), err


def saved(tmp_path):
    return list((tmp_path / "state/anvilmq/runs").iterdir())


@pytest.mark.parametrize("policy", ["AllRuns", "NewRuns"])
def test_only_the_edited_step_and_the_later_ones_run(run, server, tmp_path, policy):
    spec = {"updatePolicy": policy, "finally": [server.step("tidy")]}
    assert run(chain(server, **spec))[0] == 1
    assert resume(run, server, chain(server, "broken-again", **spec), code=1)[0] == [
        "broken-again",
        "tidy",
    ]
    paths, err = resume(run, server, chain(server, "fixed", **spec))
    assert paths == ["fixed", "d", "tidy"]
    assert err.startswith("resuming after a, b\n")
    assert re.search(r"(?m)^a +completed .* not repeated$", err)
    [warning] = [line for line in err.splitlines() if "warning" in line]
    assert "skips 'a', 'b', which completed before `finally`" in warning
    assert saved(tmp_path) == []


def test_step_of_a_successful_run_can_be_repeated_if_the_run_was_kept(run, server, tmp_path):
    manifests = chain(server, "fixed")
    assert run(manifests)[0] == 0
    assert "add --keep" in resume(run, server, manifests, "--from", "c", code=2)[1]
    assert "with --resume --from STEP" in run(manifests, "--keep")[2]
    assert resume(run, server, manifests, "--keep", "--from", "c")[0] == ["fixed", "d"]
    assert resume(run, server, manifests, "--from", "d")[0] == ["d"]
    assert saved(tmp_path) == []


def test_run_keeps_its_time_and_the_results_of_its_steps(run, server):
    def manifests(path):
        data = {"time": "$(run.time)", "rows": "$(steps.count.result)"}
        return [template(server.step("count"), server.step("send", path, job={"data": data}))]

    run(manifests("broken"), "--stub", "count=7", "--at", "2020-01-31T02:00:00Z")
    resume(run, server, manifests("fixed"), "--stub", "count=7")
    assert server.bodies == [{"time": "2020-01-31T02:00:00.000Z", "rows": 7}] * 2


def test_edited_completed_step_is_named_until_it_runs_again(run, server):
    run(chain(server))
    for _ in range(2):
        paths, err = resume(run, server, chain(server, first="edited"), code=1)
        assert paths == ["broken"]
        assert (
            "warning: step a was edited after it completed, and keeps its result; to run it again, add --from a"
            in err
        )
    paths, err = resume(run, server, chain(server, "fixed", first="edited"), "--from", "a")
    assert paths == ["edited", "b", "fixed", "d"]
    assert "warning" not in err


def test_from_also_repeats_a_failure_in_another_branch(run, server):
    run([template(server.step("a"), server.step("b"), server.step("c", "broken"))])
    paths, _ = resume(
        run, server, [template(server.step("a"), server.step("b"), server.step("c"))], "--from", "a"
    )
    assert sorted(paths) == ["a", "c"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ((), ["save 1"]),
        (("--from", "each"), ["parse 0", "parse 1", "save 0", "save 1"]),
        (("--from", "each.save"), ["save 0", "save 1"]),
        (("--from", "each.1.parse"), ["parse 1", "save 1"]),
        (("--from", "each.0", "--from", "tidy"), ["parse 0", "save 0", "save 1"]),
    ],
)
def test_from_selects_steps_inside_a_loop(run, server, options, expected):
    steps = [
        server.step(name, job={"data": {"at": f"{name} $(params.n)"}}) for name in ("parse", "save")
    ]
    steps[1]["dependsOn"] = ["parse"]
    each = {
        "name": "each",
        "forEach": ["0", "1"],
        "template": {"name": "inner", "params": {"n": "$(item)"}},
    }
    manifests = [
        template(*steps, name="inner", params=[{"name": "n"}]),
        template(each, **{"finally": [server.step("tidy")]}),
    ]
    run(manifests, "--fail", "each.1.save")
    server.bodies.clear()
    paths, _ = resume(run, server, manifests, *options)
    assert paths[-1] == "tidy"
    assert sorted(body["at"] for body in server.bodies[:-1]) == expected


def test_loop_with_items_left_is_not_reported_as_done(run, server):
    manifests = [template(server.step("a"), server.step("load", forEach=[1, 2], dependsOn=["a"]))]
    run(manifests, "--fail", "load.1", "--no-retry")
    assert "resuming after a, part of load\n" in resume(run, server, manifests)[1]


def test_from_replaces_a_result_that_a_later_step_could_not_use(run, server):
    reader = server.step("b", job={"data": {"rows": "$(steps.a.result.rows)"}})
    manifests = [template(server.step("a"), reader, **{"finally": [server.step("tidy")]})]
    run(manifests, "--stub", "a={}")
    _, err = resume(run, server, manifests, "--stub", 'a={"rows": 3}', code=1)
    assert "step a got another stub after it completed" in err
    assert resume(run, server, manifests, "--stub", 'a={"rows": 3}', "--from", "a")[0] == [
        "b",
        "tidy",
    ]


def test_removed_stub_of_a_completed_step_is_refused_with_remedies_that_work(run, server):
    run(chain(server), "--stub", "b=null")
    paths, err = resume(run, server, chain(server), code=2)
    assert paths == []
    assert err == (
        "error: --resume: the run has a stub's result for b; give the same --stub, or run the real step with --from b\n"
    )
    assert resume(run, server, chain(server), "--stub", "b=null", code=1)[0] == ["broken"]
    assert resume(run, server, chain(server, "fixed"), "--from", "b")[0] == ["b", "fixed", "d"]


@pytest.mark.parametrize(
    ("edit", "message"),
    [
        (lambda spec: spec["steps"].pop(), "FlowTemplate pipeline: spec.steps was edited"),
        (lambda spec: spec["steps"][1].update(dependsOn=[]), "spec.steps[b].dependsOn was edited"),
        (
            lambda spec: spec["steps"][1]["job"].update(data={"x": 1}),
            "spec.steps[b].job.data was edited",
        ),
        (lambda spec: spec.update(timeoutSeconds=60), "spec.timeoutSeconds was edited"),
        (
            lambda spec: spec["steps"].__setitem__(
                1, step("b", main={"env": env(ROWS="$(steps.a.result)")}, dependsOn=["a"])
            ),
            "step pipeline/b now uses $(steps.a.result), which the run has no value for",
        ),
    ],
)
def test_other_edit_is_refused_and_the_run_stays_saved(run, edit, message):
    def pipeline():
        return template(step("a"), step("b", dependsOn=["a"]), step("c", dependsOn=["b"]))

    run([pipeline()], "--stub", "*=null", "--fail", "b")
    edited = pipeline()
    edit(edited["spec"])
    code, _, err = run([edited], "--stub", "*=null", "--resume")
    assert code == 2
    assert message in err
    assert err.endswith("; undo that edit, or remove --resume to start a new run\n")
    assert run([pipeline()], "--stub", "*=null", "--resume")[0] == 0


def shown_variables(err):
    """Return the variables that start with X in the output of --show-pods."""
    return dict(re.findall(r"- name: (X\w*)\n.*value: (.*)", err))


@pytest.mark.parametrize("original", [{}, {"XDAY": "$(params.day)"}])
@pytest.mark.parametrize("job", [{}, {"data": {"rows": 1}}])
def test_edited_pod_can_start_to_use_the_parameters_and_the_time(run, original, job):
    def manifests(variables):
        params = [{"name": "day"}, {"name": "shop", "type": "Object", "default": {"ids": [7, 8]}}]
        flow = {"templateRef": {"name": "pipeline"}, "params": {"day": "day $(run.date)"}}
        return [
            resource(
                "JobScheduler", "nightly", schedule="@daily", timeZone="America/New_York", flow=flow
            ),
            template(step("a", main={"env": env(**variables)}, job=job), params=params),
        ]

    edited = {
        "XDAY": "$(params.day)",
        "XSHOP": "shop $(params.shop.ids.1)",
        "XTIME": "at $(run.time) on $(run.date)",
        "XDATA": "rows $(data.rows)" if job else "rows 1",
    }
    run(manifests(original), "--fail", "a", "--no-retry", "--at", "2020-01-31T02:00:00Z")
    code, _, err = run(manifests(edited), "--stub", "a=null", "--resume", "--show-pods")
    assert code == 0, err
    assert shown_variables(err) == {
        "XDAY": "day 2020-01-30",
        "XSHOP": "shop 8",
        "XTIME": "at 2020-01-31T02:00:00.000Z on 2020-01-30",
        "XDATA": "rows 1",
    }


@pytest.mark.parametrize("reference", ["$(params.day)", "$(run.id)"])
def test_nested_pod_never_gets_a_value_of_the_outer_template(run, reference):
    def manifests(**variables):
        call = {"name": "call", "template": {"name": "inner", "params": {"day": "inner"}}}
        return [
            template(
                step("a", main={"env": env(**variables)}), name="inner", params=[{"name": "day"}]
            ),
            template(call, params=[{"name": "day", "default": "outer"}]),
        ]

    run(manifests(), "--fail", "call.a", "--no-retry")
    code, _, err = run(manifests(X=reference), "--stub", "*=null", "--resume")
    assert code == 2
    assert f"step inner/a now uses {reference}, which the run has no value for" in err


def test_new_reference_to_a_field_that_the_parameter_lacks_is_refused(run):
    def manifests(**variables):
        params = [{"name": "shop", "type": "Object", "default": {"ids": [7]}}]
        return [template(step("a", main={"env": env(**variables)}), params=params)]

    run(manifests(), "--fail", "a", "--no-retry")
    code, _, err = run(manifests(X="$(params.shop.ids.1)"), "--stub", "a=null", "--resume")
    assert code == 2
    assert "now uses $(params.shop.ids.1), which the run has no value for" in err


def test_decided_approval_needs_an_option_only_if_it_is_repeated(run, server):
    def manifests(path):
        gate = {"name": "gate", "dependsOn": ["a"], "signal": {}}
        return [template(server.step("a"), gate, server.step("b", path, dependsOn=["gate"]))]

    run(manifests("broken"), "--approve", "gate")
    paths, err = resume(run, server, manifests("fixed"), "--from", "a", code=2)
    assert paths == []
    assert "add --approve gate or --reject gate" in err
    assert resume(run, server, manifests("fixed"))[0] == ["fixed"]


def test_superseded_workspace_stays_until_a_limit_and_never_displaces_a_resumable_run(
    tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(saved_runs, "MAX_RUNS", 3)

    def fail(resource_name, store_id, now_ms):
        key = saved_runs.Key("/", resource_name, "{}")
        outline = saved_runs.Outline({}, {})
        record = saved_runs.Record(
            key=key,
            outline=outline,
            at_ms=None,
            no_retry=False,
            store_id=store_id,
            engine="engine",
            volumes=["files"],
        )
        with saved_runs.SavedRuns() as runs:
            runs.save(record, lambda path: None, now_ms)
            runs.supersede(key, except_id=store_id)
            runs.prune(now_ms)
            return list(runs.discarded("engine"))

    assert fail("other", "other", 1) == []
    assert fail("import", "first", 2) == []
    assert fail("import", "second", 3) == []
    assert fail("import", "third", 4) == ["first"]
    with saved_runs.SavedRuns() as runs:
        key = saved_runs.Key("/", "import", "{}")
        runs.discard(runs.take(key))
        with pytest.raises(exits.UsageError, match="no failed run of import is saved"):
            runs.take(key)


def test_run_is_selected_by_its_directory_its_name_and_its_parameters(
    run, server, tmp_path, monkeypatch
):
    manifests = chain(server, params=[{"name": "day"}, {"name": "shop"}])
    run(manifests, "-p", "day=1", "-p", "shop=a")
    _, err = resume(run, server, manifests, "-p", "day=2", "-p", "shop=a", code=2)
    assert 'had the parameters {"day": "1", "shop": "a"}; give the same ones' in err
    same = ("--params", json.dumps({"shop": "a", "day": "1"}))
    _, err = resume(run, server, [manifests[0] | {"metadata": {"name": "other"}}], *same, code=2)
    assert "no failed run of FlowTemplate other is saved" in err
    assert resume(run, server, manifests, *same, code=1)[0] == ["broken"]
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "elsewhere/pipeline.yaml").symlink_to(tmp_path / "pipeline.yaml")
    monkeypatch.chdir(tmp_path / "elsewhere")
    assert (
        f"was in {tmp_path}; change to that directory"
        in resume(run, server, manifests, *same, code=2)[1]
    )


@pytest.mark.parametrize("runs_flow", [True, False])
def test_tick_of_a_scheduler_is_resumed(run, server, runs_flow):
    def manifests(path):
        if runs_flow:
            flow = {"templateRef": {"name": "pipeline"}}
            return [
                resource("JobScheduler", "nightly", schedule="@daily", flow=flow),
                template(server.step("a", path)),
            ]
        return [
            resource(
                "JobScheduler",
                "nightly",
                schedule="@daily",
                jobTemplate=server.step("a", path)["job"],
            )
        ]

    run(manifests("broken"))
    assert resume(run, server, manifests("fixed"))[0] == ["fixed"]


def test_corrected_handler_runs_after_the_completed_steps(run, server, tmp_path, monkeypatch):
    load = {
        "name": "load",
        "dependsOn": ["a"],
        "job": {"queue": "etl", "name": "load", "data": {}, "maxAttempts": 1},
    }
    manifests = [template(server.step("a"), load)]
    source = "@app.job(queue='etl')\ndef load(job, data: dict):\n    return 1 // {}\n"
    assert run(manifests, write_app(tmp_path, monkeypatch, source.format(0)))[0] == 1
    assert (
        resume(run, server, manifests, write_app(tmp_path, monkeypatch, source.format(" 1")))[0]
        == []
    )


def test_no_retry_can_be_added_to_a_resumed_run(run, server):
    job = {"maxAttempts": 2, "backoff": {"delaySeconds": 600}}
    manifests = [template(server.step("a"), server.step("broken", job=job, dependsOn=["a"]))]
    run(manifests, "--fail", "a")
    assert resume(run, server, manifests, "--no-retry", code=1)[0] == ["a", "broken"]


def test_state_is_private_and_secrets_are_read_again(run, server, tmp_path):
    def manifests(password):
        sender = server.step("broken")
        sender["job"]["http"]["headersFrom"] = {"secretName": "hook"}
        return [template(sender), secret("hook", Authorization=password)]

    run(manifests(PASSWORD))
    (directory,) = saved(tmp_path)
    files = list(directory.iterdir())
    assert len(files) == 2
    assert {stat.S_IMODE(path.stat().st_mode) for path in files} == {0o600}
    assert {stat.S_IMODE(path.stat().st_mode) for path in (directory, directory.parent)} == {0o700}
    assert not any(PASSWORD.encode() in path.read_bytes() for path in files)
    resume(run, server, manifests("rotated"), code=1)
    assert [headers["Authorization"] for headers in server.headers] == [PASSWORD, "rotated"]


def test_state_is_bounded_in_number_age_and_size(run, server, tmp_path, monkeypatch):
    monkeypatch.setattr(saved_runs, "MAX_RUNS", 2)
    manifests = [template(server.step("broken"), params=[{"name": "day"}])]
    for day in (1, 2, 3, 3):
        run(manifests, "-p", f"day={day}")
    assert len(saved(tmp_path)) == 2
    resume(run, server, manifests, "-p", "day=1", code=2)
    resume(run, server, manifests, "-p", "day=2", code=1)
    monkeypatch.setattr(saved_runs, "MAX_AGE_MS", -1)
    monkeypatch.setattr(saved_runs, "MAX_DATABASE_BYTES", 1)
    _, _, err = run(manifests, "-p", "day=4")
    assert "so --resume cannot continue from here" in err
    assert saved(tmp_path) == []


def test_unwritable_state_directory_only_causes_a_warning(run, server, tmp_path):
    (tmp_path / "state").touch()
    code, _, err = run(chain(server))
    assert code == 1
    assert "warning: the run cannot be saved in" in err
    assert run(chain(server, "fixed"))[0] == 0


def test_damaged_database_is_refused(run, server, tmp_path):
    run(chain(server))
    (database,) = saved(tmp_path)[0].glob("*.db")
    database.write_bytes(b"damaged" * 1_000)
    assert (
        "--resume: the saved run cannot be opened" in resume(run, server, chain(server), code=2)[1]
    )


def test_run_that_another_command_uses_is_refused(run, server, tmp_path):
    run(chain(server))
    with saved_runs.SavedRuns() as other:
        other.take(saved_runs.Key(str(tmp_path), "FlowTemplate pipeline", "{}"))
        assert "another command is using this run" in resume(run, server, chain(server), code=2)[1]


def test_run_is_saved_after_an_unexpected_error(run, server, monkeypatch):
    async def fail(_):
        raise ZeroDivisionError

    def manifests(path):
        return [
            template(
                server.step("a", path, job={"maxAttempts": 2, "backoff": {"delaySeconds": 600}})
            )
        ]

    with monkeypatch.context() as patch:
        patch.setattr(OtherLogs, "print_new_lines", fail)
        with pytest.raises(ZeroDivisionError):
            run(manifests("broken"))
    assert resume(run, server, manifests("fixed"))[0] == ["fixed"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--from", "a"), "--from: continues a failed run; add --resume"),
        (("--resume", "--from", "z"), "--from: the run has no step 'z'; use one of a, b, c, d"),
        (("--resume", "--at", "2020-01-01T00:00:00Z"), "--at: a resumed run keeps its time"),
        (
            ("--workspace", "."),
            "--workspace: no step that runs a container mounts the run's workspace",
        ),
        (("--export", "out"), "--export: no step that runs a container mounts the run's workspace"),
        (("--shell",), "--shell: no step runs a container"),
    ],
)
def test_bad_option_gets_one_error(run, server, arguments, message):
    run(chain(server))
    code, _, err = run(chain(server), *arguments)
    assert code == 2
    assert err.startswith(f"error: {message}")
    assert len(err.splitlines()) == 1
