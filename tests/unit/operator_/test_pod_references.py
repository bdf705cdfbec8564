"""References in the pods of steps, and pod defaults, from the manifest through the broker to the
rendered Job.
"""

import json
from unittest import mock

import pytest

from anvilmq_broker.domain.flows import conditions as broker_conditions
from anvilmq_manifests import pitfalls, pod_defaults, pod_references
from anvilmq_operator import conditions, model
from anvilmq_pods import attempt
from anvilmq_pods.handlers import MANAGED_POOL, Handler, Pool
from anvilmq_proto.v1 import flow_template_service_pb2, worker_service_pb2
from tests.unit.operator_.runs import COMPLETE, resync

pytestmark = pytest.mark.usefixtures("admin")

TEMPLATE = ("FlowTemplate", "etl")
POOL = Pool("shop", MANAGED_POOL, "uid-1")


def step(name, value="", *, container=(), job=(), **fields):
    main = {
        "name": "main",
        "image": "etl:1",
        "env": [{"name": "V", "value": value}],
        **dict(container),
    }
    return {"name": name, "job": {"pod": {"spec": {"containers": [main]}}, **dict(job)}, **fields}


async def store(harness, *steps, **spec):
    # The result uses the parameter, which would otherwise cause a warning.
    defaults = {"params": [{"name": "day", "default": "monday"}], "result": "$(params.day)"}
    if "params" in spec:
        defaults = {}
    await harness.apply(
        TEMPLATE[0],
        {"metadata": {"name": "etl"}, "spec": {**defaults, "steps": steps, **spec}},
    )
    return conditions.find(harness.status(*TEMPLATE), "Ready")


def earlier_release():
    """Apply resources as an operator that only warned of a reference that stays as text."""
    return mock.patch.object(pitfalls, "check")


async def store_earlier(harness, *steps, **spec):
    """Store a template with an earlier operator, and then let this one send it again."""
    with earlier_release():
        await store(harness, *steps, **spec)
    harness.ctx.registry.sent.clear()
    await harness.converge(*TEMPLATE)
    return conditions.find(harness.status(*TEMPLATE), "Ready")


async def start(admin, **params):
    request = flow_template_service_pb2.RunFlowTemplateRequest(
        template="etl", parameters_json=json.dumps(params)
    )
    return (await admin.run_flow_template(request)).flow_id


async def claim(harness, admin, result=None):
    """Complete the only job that can run, and return its handler and its payload."""
    request = worker_service_pb2.ClaimJobsRequest(
        worker={"worker_id": "w"}, queues=["flowtemplate-etl"], max_jobs=9
    )
    (job,) = (await admin.claim_jobs(request)).deliveries
    settlement = {
        "job_id": job.job_id,
        "lease_token": job.lease_token,
        "result": json.dumps(result).encode(),
    }
    await admin.settle_jobs(
        worker_service_pb2.SettleJobsRequest(settlements=[settlement | COMPLETE])
    )
    return handler_of(harness, job.name), job.data


def handler_of(harness, name):
    handlers = harness.api.get("WorkerPool", MANAGED_POOL)["spec"]["handlers"]
    return model.parse(next(item for item in handlers if item["name"] == name), Handler)


def render(handler, payload):
    """Return the first container of a job's pod, and the payload that it sees."""
    job = attempt.job(
        POOL,
        handler,
        attempt.AttemptId("J", 1),
        labels={},
        variables={},
        payload=payload,
        timeout_s=9,
    )
    pod = job["spec"]["template"]
    return pod["spec"]["containers"][0], pod["metadata"]["annotations"]["anvilmq.io/payload"]


async def next_value(harness, admin, result=None):
    return render(*await claim(harness, admin, result))[0]["env"][-1]["value"]


async def test_each_kind_of_reference_reaches_the_pod_and_implies_its_dependency(harness, admin):
    item = {"file": "a$$(HOME)", "range": {"to": 2}}
    ready = await store(
        harness,
        step(
            "load", "$(item.file) $(item?.size) $(item.range) $(steps.list.state)", forEach=[item]
        ),
        step("list", "$(params.day)/$(run.id) $$(params.day) $(HOME)"),
        step("sum", "$(steps.load.result) $(data.n)", job={"data": {"n": 1}}),
        **{"finally": [step("report", "$(flow.state)")]},
    )
    assert (ready["message"], harness.status(*TEMPLATE).get("warnings")) == ("", None)
    flow_id = await start(admin, day="$(item)")
    assert await next_value(harness, admin) == f"$$(item)/{flow_id} $$(params.day) $(HOME)"
    assert await next_value(harness, admin, 1.5) == 'a$$(HOME) null {"to":2} completed'
    assert await next_value(harness, admin) == "[1.5] 1"
    assert await next_value(harness, admin) == "completed"


async def test_a_step_is_skipped_with_the_step_whose_result_its_pod_uses(harness, admin):
    skipped = step("check", when={"value": "$(params.day)", "in": ["sunday"]})
    await store(
        harness,
        skipped,
        step("load", "$(steps.check.result)"),
        step("join", "$(steps.load.result?)"),
    )
    await start(admin)
    assert await next_value(harness, admin) == "null"


@pytest.mark.parametrize(
    ("job", "payload"),
    [
        ({}, ""),
        ({"data": {}}, "{}"),
        ({"data": {"b": "$(params.day)", "a": [1]}}, '{"a":[1],"b":"monday"}'),
        ({"dataJSON": ' { "b": 1.10,\n"a": {} }'}, ' { "b": 1.10,\n"a": {} }'),
        ({"dataJSON": "{ }"}, "{ }"),
    ],
)
async def test_the_pod_sees_exactly_the_payload_that_the_step_has(harness, admin, job, payload):
    await store(harness, step("load", "$(params.day)|$(data)", job=job))
    await start(admin)
    container, seen = render(*await claim(harness, admin))
    assert (container["env"][-1]["value"], seen) == (f"monday|{payload}", payload)


def test_the_reserved_object_is_removed_from_an_edited_payload():
    payload, values = pod_references.detach('{"a": 1, "anvilmq.io/references": {"$(item)": 2}}')
    assert (payload, bytes(values["$(item)"])) == ('{"a":1}', b"2")


@pytest.mark.parametrize(
    ("reference", "job", "cause"),
    [
        ("$(params.month)", {}, "there is no parameter named 'month'"),
        ("$(params.day.x)", {}, "parameter 'day' has no fields"),
        ("$(steps.missing.result)", {}, "there is no step named 'missing'"),
        ("$(steps.later.result)", {}, "step 'later' cannot finish before this one starts"),
        ("$(steps.load.result)", {}, "step 'load' cannot finish before this one starts"),
        ("$(steps.report.state)", {}, "step 'report' cannot finish before this one starts"),
        ("$(steps.later.items)", {}, "step 'later' is not a loop"),
        ("$(steps.later.output.x)", {}, "it is not a valid reference"),
        ("$(steps.later.result" + ".a" * 11 + ")", {}, "it is not a valid reference"),
        ("$(run.name)", {}, "it is not a valid reference"),
        ("$(item)", {}, "the step does not loop over items"),
        ("$(flow.state)", {}, "it has a value only during clean-up"),
        ("$(params.day)", {"dataJSON": "[1]"}, "the step's data is not an object"),
    ],
)
@pytest.mark.parametrize("other", ["", "$(params.day)"])
async def test_a_reference_that_cannot_be_resolved_stays_as_text(
    harness, admin, reference, job, cause, other
):
    later = step("later", job={"data": {"after": "$(steps.load.state)"}})
    ready = await store_earlier(
        harness, step("load", reference + other, job=job), later, **{"finally": [step("report")]}
    )
    (warning,) = harness.status(*TEMPLATE)["warnings"]
    field = "spec.steps[0].job.pod.spec.containers[main].env[V].value"
    assert warning.startswith(f"{field}: {reference} stays as text, because {cause}")
    assert ready["status"] == "True"
    await start(admin)
    assert await next_value(harness, admin) == reference + (other if job else other and "monday")


async def test_a_variable_of_the_same_name_and_shell_syntax_are_left_alone(harness, admin):
    env = [{"name": "item", "value": "own"}, {"name": "V", "value": "$(item) $(params.day)"}]
    command = [
        "sh",
        "-c",
        "echo $V $(item) $(date +%s) $((1 + 2)) $(run.sh) $(run all) $$(params.day)",
    ]
    await store(harness, step("load", container={"env": env, "command": command}, forEach=[1]))
    assert "warnings" not in harness.status(*TEMPLATE)
    await start(admin)
    assert await next_value(harness, admin) == "$(item) monday"


async def test_a_reference_in_any_other_field_gets_a_warning_with_the_form_that_works(harness):
    mounts = [{"name": "in", "mountPath": "/in", "subPath": "$(run.id)"}]
    load = step("load", container={"args": ["$(params.day)"], "volumeMounts": mounts})
    load["job"]["pod"]["spec"]["volumes"] = [
        {"name": "in", "persistentVolumeClaim": {"claimName": "$(data.pvc)"}}
    ]
    await store_earlier(
        harness, load, {"name": "tell", "job": {"http": {"url": "http://chat/$(params.day)"}}}
    )
    args, mount, volume, url = harness.status(*TEMPLATE)["warnings"]
    assert args == (
        "spec.steps[0].job.pod.spec.containers[main].args[0]: $(params.day) stays as text; "
        'put it in the value of a variable, and write "$VARIABLE" if this is a shell script, '
        "or $(VARIABLE) if it is an argument that is not run as code"
    )
    assert mount.endswith("write $(VARIABLE) in subPathExpr")
    assert "claimName: $(data.pvc) stays as text" in volume
    assert volume.endswith("lists the possible values in allowedNames.claims")
    assert url.startswith("spec.steps[1].job.http.url: $(params.day) stays as text")


async def test_names_of_secrets_and_service_accounts_are_not_replaced_without_their_lists(
    harness, admin
):
    name = "$(params.day)"
    variables = [
        {"name": "V", "value": name},
        {"name": "S", "valueFrom": {"secretKeyRef": {"name": name, "key": "a"}}},
    ]
    load = step("load", container={"env": variables, "envFrom": [{"secretRef": {"name": name}}]})
    load["job"]["pod"]["spec"]["serviceAccountName"] = name
    await store_earlier(harness, load)
    await start(admin)
    handler, payload = await claim(harness, admin)
    job = attempt.job(
        POOL,
        handler,
        attempt.AttemptId("J", 1),
        labels={},
        variables={},
        payload=payload,
        timeout_s=9,
    )
    pod = json.dumps(job["spec"]["template"]["spec"])
    assert (
        pod.count('"monday"'),
        pod.count(f'"{name}"'),
        len(harness.status(*TEMPLATE)["warnings"]),
    ) == (1, 3, 3)


async def test_values_of_references_count_toward_the_payloads_limit(harness, admin):
    await store(harness, step("load", "$(params.day)"), step("plain"))
    await start(admin, day="x" * 1_000)
    request = worker_service_pb2.ClaimJobsRequest(
        worker={"worker_id": "w"}, queues=["flowtemplate-etl"], max_jobs=9
    )
    deliveries = (await admin.claim_jobs(request)).deliveries
    assert {job.name: len(job.data) > 1_000 for job in deliveries} == {
        "etl/load": True,
        "etl/plain": False,
    }


async def test_a_scheduler_warns_of_references_that_only_steps_can_use(harness):
    spec = {"schedule": "@daily", "jobTemplate": step("load", "$(run.date) $(data.a)")["job"]}
    with earlier_release():
        await harness.apply("JobScheduler", {"metadata": {"name": "load"}, "spec": spec})
    (warning,) = harness.status("JobScheduler", "load")["warnings"]
    assert warning.endswith(
        "$(run.date) stays as text, because only the steps of a FlowTemplate can use it; "
        "read the variable ANVILMQ_JOB_TICK_DATE instead, or "
        "move the job into a template, and run that with flow.templateRef; "
        "a flow has no waitingRuns Latest, so Forbid then skips a run instead of delaying it"
    )


VALIDATED = {
    "image": "etl:$(params.tag)",
    "resources": {
        "requests": {"memory": "$(params.gb)Gi", "cpu": "$(params.gb)"},
        "limits": {"cpu": "50m"},
    },
    "env": [
        {"name": "V", "valueFrom": {"secretKeyRef": {"name": "tokens", "key": "$(params.key)"}}}
    ],
}
VALID = {"tag": "2", "gb": "1.5", "key": "eu.token"}


async def test_references_fill_in_tags_quantities_and_keys_and_the_dry_run_gets_samples(
    harness, admin
):
    await store(
        harness, step("load", container=VALIDATED), params=[{"name": name} for name in VALID]
    )
    await start(admin, **VALID)
    handler, payload = await claim(harness, admin)

    def values(one):
        return (
            one["image"],
            one["resources"]["requests"],
            one["env"][-1]["valueFrom"]["secretKeyRef"]["key"],
        )

    assert values(render(handler, payload)[0]) == (
        "etl:2",
        {"memory": "1.5Gi", "cpu": "1.5"},
        "eu.token",
    )
    (sample,) = attempt.sample_pod(POOL, handler)["spec"]["containers"]
    assert values(sample) == ("etl:sample", {"memory": "128Mi", "cpu": "50m"}, "sample")


@pytest.mark.parametrize(
    ("name", "value", "problem"),
    [
        ("tag", "1/other", "tag or digest"),
        ("gb", "-1", "quantity"),
        ("gb", "", "quantity"),
        ("key", "../a", "key"),
        ("key", "a\n", "key"),
    ],
)
async def test_an_invalid_value_fails_the_job(harness, admin, name, value, problem):
    await store(
        harness, step("load", container=VALIDATED), params=[{"name": name} for name in VALID]
    )
    await start(admin, **VALID | {name: value})
    with pytest.raises(
        attempt.PayloadUnusable,
        match=f"params.{name}.* is not a valid {problem}; correct the value",
    ):
        render(*await claim(harness, admin))


async def test_an_undeclared_reference_in_an_image_is_an_error(harness):
    ready = await store(harness, step("load", container={"image": "etl:$(params.tag)"}))
    assert ready["status"] == "False"
    assert (
        "image: $(params.tag) cannot be replaced, because there is no parameter named 'tag'"
        in ready["message"]
    )


async def test_a_reference_that_an_edit_adds_fails_a_run_that_has_no_value_for_it(harness, admin):
    await store(harness, step("load", "$(params.day)"))
    await start(admin)
    await store(harness, step("load", "$(run.date)"))
    with pytest.raises(
        attempt.PayloadUnusable,
        match=r"variable V needs \$\(run.date\), which is newer than this run",
    ):
        render(*await claim(harness, admin))


def test_only_a_step_takes_values_from_the_reserved_object():
    payload = b'{"anvilmq.io/references":{"$(item)":"injected"}}'
    container, seen = render(Handler("load", step("load", "$(item)")["job"]["pod"]), payload)
    assert (container["env"][-1]["value"], seen) == ("$(item)", payload.decode())


async def test_a_template_that_an_earlier_release_stored_is_applied_again(
    harness, admin, monkeypatch
):
    with monkeypatch.context() as earlier:
        earlier.setattr(pod_references.planning, "strings_in", lambda *_, **_options: iter(()))
        await store(harness, step("load", "$(params.day)"), updatePolicy="NewRuns")
        await start(admin)
    harness.ctx.registry.sent.clear()  # The upgraded operator is a new process.
    await harness.converge(*TEMPLATE)
    assert harness.status(*TEMPLATE)["outdatedRuns"] == 1
    handler, payload = await claim(harness, admin)
    assert render(handler, payload)[0]["env"][-1]["value"] == "$(params.day)"
    assert attempt.unreplaced(handler, payload) == ["$(params.day)"]
    await start(admin)
    handler, payload = await claim(harness, admin)
    assert (
        render(handler, payload)[0]["env"][-1]["value"],
        attempt.unreplaced(handler, payload),
    ) == ("monday", [])


async def test_a_condition_that_an_earlier_release_accepted_does_not_prevent_that(
    harness, admin, monkeypatch
):
    steps = (
        step("load", "$(params.day)"),
        step("never", when={"value": "$(params.day)", "in": [True]}),
    )
    with monkeypatch.context() as earlier:
        earlier.setattr(pod_references.planning, "strings_in", lambda *_, **_options: iter(()))
        earlier.setattr(broker_conditions, "impossible", lambda _: iter(()))
        await store(harness, *steps)
    harness.ctx.registry.sent.clear()
    await harness.converge(*TEMPLATE)
    assert harness.reason(*TEMPLATE) == "Applied"
    await start(admin)
    assert await next_value(harness, admin) == "monday"
    assert "can never match" in (await store(harness, *steps, step("new")))["message"]


async def test_a_template_is_applied_again_after_its_broker_was_down(harness, admin):
    await store(harness, step("load", "$(params.day)"))
    request = flow_template_service_pb2.GetFlowTemplateRequest(name="etl")
    restored = (await admin.get_flow_template(request)).template
    restored.root.graph.steps[0].job.data = b""
    await harness.set_broker(suspend=True)
    await admin.upsert_flow_template(
        flow_template_service_pb2.UpsertFlowTemplateRequest(template=restored)
    )
    await harness.set_broker(suspend=False)
    await harness.broker_ready()
    await resync(harness)
    await start(admin)
    assert await next_value(harness, admin) == "monday"


async def test_the_defaults_are_validated_pinned_and_can_contain_references(harness, admin):
    default = {"name": "main", "image": "etl:1", "env": [{"name": "DAY", "value": "$(params.day)"}]}
    load = {
        "name": "load",
        "job": {"pod": {"spec": {"containers": [{"name": "main", "args": ["load"]}]}}},
    }
    await store(harness, load, podDefaults={"spec": {"containers": [default]}})
    (revision,) = (
        body for (kind, *_), body in harness.api.objects.items() if kind == "ControllerRevision"
    )
    assert revision["data"]["handlers"][0]["pod"] == {
        "spec": {"containers": [default | {"args": ["load"]}]}
    }
    await start(admin)
    assert await next_value(harness, admin) == "monday"
    ready = await store(harness, load, podDefaults={"spec": {"volumes": "scratch"}})
    assert ready["reason"] == "InvalidTemplate"


async def test_a_nested_template_does_not_inherit_the_defaults(harness, admin):
    await harness.apply(
        TEMPLATE[0], {"metadata": {"name": "inner"}, "spec": {"steps": [step("parse")]}}
    )
    nested = {"name": "nested", "template": {"name": "inner"}}
    await store(
        harness, step("load"), nested, podDefaults={"spec": {"serviceAccountName": "importer"}}
    )
    pods = [handler_of(harness, name).pod["spec"] for name in ("etl/load", "inner/parse")]
    assert [pod.get("serviceAccountName") for pod in pods] == ["importer", None]


def test_a_pod_is_merged_over_the_defaults():
    secret = {"name": "HOST", "valueFrom": {"secretKeyRef": {"name": "db", "key": "host"}}}
    url, proxy = {"name": "URL", "value": "pg://$(HOST)"}, {"name": "proxy", "image": "proxy:1"}
    default_main = {
        "name": "main",
        "image": "etl:1",
        "args": ["a", "b"],
        "env": [secret, url],
        "resources": {"limits": {"cpu": 1, "memory": "1Gi"}},
        "volumeMounts": [
            {"name": "a", "mountPath": "/in", "readOnly": True},
            {"name": "a", "mountPath": "/out"},
        ],
    }
    own_main = {
        "name": "main",
        "args": ["c"],
        "env": [{"name": "N", "value": "1"}, {"name": "HOST", "value": "local"}],
        "resources": {"limits": {"cpu": 2}},
        "volumeMounts": [{"name": "b", "mountPath": "/in"}],
    }
    default = {
        "containers": [proxy, default_main],
        "volumes": [{"name": "a", "emptyDir": {}}],
        "hostname": "etl",
    }
    own = {"containers": [own_main], "volumes": [{"name": "a", "configMap": {"name": "c"}}]}
    main = {
        "name": "main",
        "image": "etl:1",
        "args": ["c"],
        "env": [{"name": "HOST", "value": "local"}, url, {"name": "N", "value": "1"}],
        "resources": {"limits": {"cpu": 2, "memory": "1Gi"}},
        "volumeMounts": [{"name": "b", "mountPath": "/in"}, {"name": "a", "mountPath": "/out"}],
    }
    assert pod_defaults.merge(
        {"spec": own}, {"metadata": {"labels": {"team": "data"}}, "spec": default}
    ) == {
        "metadata": {"labels": {"team": "data"}},
        "spec": {
            "containers": [main, proxy],
            "volumes": [{"name": "a", "configMap": {"name": "c"}}],
            "hostname": "etl",
        },
    }


def test_a_merged_variable_follows_the_variables_that_it_refers_to():
    def env(**values):
        return [{"name": name, "value": value} for name, value in values.items()]

    default = env(URL="http://local", PAGE="$(URL)/page", DOMAIN="shop", PATH="/bin")
    own = env(HOST="db.$(DOMAIN)", URL="https://$(HOST)/x", PATH="$(PATH):/app")
    merged = pod_defaults.merge({"env": own}, {"env": default})["env"]
    assert [item["name"] for item in merged] == ["DOMAIN", "HOST", "URL", "PAGE", "PATH"]


@pytest.mark.parametrize(
    ("own", "expected"),
    [(["install"], "clone install"), (["install", "clone"], "clone install"), (["first"], "first clone install"),
     (["first", "clone", "patch"], "first clone patch install"), (["install", "last"], "clone install last")],
)  # fmt: skip
def test_default_init_containers_keep_their_order(own, expected):
    default = {"initContainers": [{"name": name, "image": "base"} for name in ("clone", "install")]}
    merged = pod_defaults.merge(
        {"initContainers": [{"name": name, "tty": True} for name in own]}, default
    )
    assert [
        (item["name"], "image" in item, "tty" in item) for item in merged["initContainers"]
    ] == [(name, name in ("clone", "install"), name in own) for name in expected.split()]


@pytest.mark.parametrize(
    ("value", "is_warned"), [("$(steps.build.result.tag)", True), ("$(steps.build.result?)", False)]
)
async def test_steps_that_handle_failure_are_warned_of_an_inherited_result(
    harness, value, is_warned
):
    defaults = {"spec": {"containers": [{"name": "main", "env": [{"name": "V", "value": value}]}]}}
    bare = {"container": {"env": []}}
    cleanups = [
        step("destroy", **bare),
        step("overridden"),
        step("own", value, dependsOn=["build"]),
    ]
    steps = (
        step("build"),
        step("test", **bare),
        step("alert", runIf="Failed", dependsOn=["test"], **bare),
    )
    await store(harness, *steps, podDefaults=defaults, **{"finally": cleanups})
    expected = [
        f"spec.{field}.job.pod.spec.containers[main].env[V].value: step {name!r} inherits $(steps.build.result.tag) "
        "from podDefaults, so it is skipped unless step 'build' succeeds; override the value in this step, or write "
        "$(steps.build.result?.tag)"
        for field, name in (("steps[2]", "alert"), ("finally[0]", "destroy"))
    ]
    assert harness.status(*TEMPLATE).get("warnings", []) == (expected if is_warned else [])


@pytest.mark.parametrize(
    ("fields", "path"),
    [({}, "/dev/termination-log"), ({"terminationMessagePath": "/tmp/out"}, "/tmp/out")],
)
def test_only_the_first_container_gets_the_result_file(fields, path):
    pod = {
        "spec": {
            "initContainers": [{"name": "init"}],
            "containers": [{"name": "a", **fields}, {"name": "b"}],
        }
    }
    options = {"labels": {}, "variables": {}, "payload": b"", "timeout_s": 9}
    spec = attempt.job(POOL, Handler("work", pod), attempt.AttemptId("J", 1), **options)["spec"][
        "template"
    ]["spec"]
    assert [
        (container["name"], variable["value"])
        for container in (*spec["initContainers"], *spec["containers"])
        for variable in container["env"]
        if variable["name"] == "ANVILMQ_RESULT_FILE"
    ] == [("a", path)]


async def test_a_field_of_a_parameter_reaches_the_pod(harness, admin):
    await store(
        harness, step("load", "$(params.db.hosts.0)"), params=[{"name": "db", "type": "Object"}]
    )
    assert "warnings" not in harness.status(*TEMPLATE)
    await start(admin, db={"hosts": ["eu"]})
    assert await next_value(harness, admin) == "eu"


async def test_a_policy_that_denies_a_pod_is_a_warning_of_its_template(harness):
    harness.api.fail(403, "violates PodSecurity", times=100, method="POST", kind="Pod")
    ready = await store(harness, step("load", "$(params.day)"))
    assert ready["status"] == "True"
    assert harness.status(*TEMPLATE)["warnings"] == ["the pod of step load: violates PodSecurity"]
    harness.api.stop_failing()
    await store(harness, step("load", "day $(params.day)"))
    assert "warnings" not in harness.status(*TEMPLATE)


@pytest.mark.parametrize(
    "text",
    [
        "{{workflow.parameters.day}}",
        "{{ inputs.parameters.day }}",
        "{{tasks.list.outputs.result}}",
        "{{item}}",
        "$(tasks.build.results.digest)",
        "$(results.digest.path)",
        "$(workspaces.source.path)",
        "$(context.pipelineRun.name)",
    ],
)
async def test_reference_that_was_left_from_argo_or_tekton_gives_a_warning(harness, text):
    await store(harness, step("a", "$(params.day)", container={"args": [f"cd {text}"]}))
    (warning,) = harness.status(*TEMPLATE)["warnings"]
    assert warning.startswith(
        f"spec.steps[0].job.pod.spec.containers[main].args[0]: {text} stays as text"
    )
    assert ("Argo Workflows" if text.startswith("{") else "Tekton") in warning


async def test_template_that_an_earlier_release_applied_gets_the_newer_warnings(harness):
    await store(harness, step("a", "$(params.day) $(tasks.status)"))
    del harness.status(*TEMPLATE)["warnings"]
    await harness.converge(*TEMPLATE)
    (warning,) = harness.status(*TEMPLATE)["warnings"]
    assert "$(tasks.status) stays as text" in warning


async def test_advice_of_an_earlier_release_is_replaced(harness):
    await store_earlier(
        harness, step("a", container={"command": ["sh", "-c", "echo $(params.day)"]})
    )
    (current,) = harness.status(*TEMPLATE)["warnings"]
    outdated = current.partition(", and ")[0] + ", and write $(VARIABLE) here"
    harness.status(*TEMPLATE)["warnings"] = [outdated]
    await harness.converge(*TEMPLATE)
    assert harness.status(*TEMPLATE)["warnings"] == [current]


async def test_status_warns_of_an_unused_parameter(harness):
    await store(harness, step("a"), result="done")
    (warning,) = harness.status(*TEMPLATE)["warnings"]
    assert warning.startswith("spec.params[0]: day is never used")


async def test_status_warns_of_a_tag_that_escapes_the_allowed_images(harness):
    tagged = step("a", container={"image": "example.com/app:$(params.day)"})
    await store(harness, tagged, allowedNames={"images": ["example.com/app:release-*"]})
    (warning,) = harness.status(*TEMPLATE)["warnings"]
    assert "allowedNames.images does not apply" in warning


async def test_status_warns_of_a_nested_template_with_the_same_slot(harness):
    inner = {"concurrency": {"name": "database"}, "steps": [step("a")]}
    await harness.apply(TEMPLATE[0], {"metadata": {"name": "inner"}, "spec": inner})
    await store(
        harness, {"name": "a", "template": {"name": "inner"}}, concurrency={"name": "database"}
    )
    (warning,) = harness.status(*TEMPLATE)["warnings"]
    assert warning.startswith("spec.concurrency.name: the nested template inner needs the slot")


async def test_reference_to_all_parameters_gives_a_warning(harness):
    await store(harness, step("a", "$(params.day) $(params)"))
    (warning,) = harness.status(*TEMPLATE)["warnings"]
    assert warning.endswith("$(params) stays as text; name one parameter, as in $(params.NAME)")


async def test_text_that_resembles_a_reference_of_another_tool_gives_no_warning(harness):
    script = "$(results.sh) $(tasks.py list) $$(workspaces.a.path) {{ items }} {{.Name}} {{steps}} $(params)"
    await store(harness, step("a", "$(params.day)", container={"args": [script]}))
    assert not harness.status(*TEMPLATE).get("warnings")


@pytest.mark.parametrize(("value", "is_named"), [("db-$(params.day)", True), ("Other", False)])
async def test_rejected_pod_names_the_list_that_its_reference_needs(harness, value, is_named):
    harness.api.fail(422, f'name: Invalid value: "{value}"', times=100, method="POST", kind="Pod")
    ready = await store(
        harness, step("load", container={"envFrom": [{"secretRef": {"name": "db-$(params.day)"}}]})
    )
    assert ready["reason"] == "InvalidTemplate"
    assert ("allowedNames.secrets" in ready["message"]) == is_named


async def test_status_of_a_pool_has_its_warnings_until_they_are_corrected(harness):
    async def status_with(value):
        handlers = [{"name": "load", "pod": step("load", value)["job"]["pod"]}]
        spec = {"queues": ["batch"], "handlers": handlers}
        await harness.apply("WorkerPool", {"metadata": {"name": "batch"}, "spec": spec})
        return harness.status("WorkerPool", "batch")

    (warning,) = (await status_with("$(params.day)"))["warnings"]
    assert warning.startswith("spec.handlers[0].pod.spec.containers[main].env[V].value: ")
    assert "warnings" not in await status_with("$(data.day)")


async def test_managed_pool_does_not_repeat_the_warnings_of_a_template(harness):
    await store(harness, step("a", "$(param.day)"), step("b", "$(params.day)"))
    await harness.converge("WorkerPool", MANAGED_POOL)
    assert "warnings" not in harness.status("WorkerPool", MANAGED_POOL)


async def test_new_or_changed_template_is_rejected_if_a_reference_would_stay_as_text(harness):
    def purge(script):
        return step("purge", container={"command": ["sh", "-ec", script]})

    ready = await store(harness, purge("rm -rf /data/$(params.day)"))
    assert ready["reason"] == "InvalidSpec"
    assert "command[2]: $(params.day) stays as text" in ready["message"]
    assert (await store_earlier(harness, purge("ls $(params.day)")))["status"] == "True"
    assert (await store(harness, purge("ls -l $(params.day)")))["reason"] == "InvalidSpec"
    assert (await store(harness, purge("echo '$$(params.day)'")))["status"] == "True"


async def test_reference_in_the_data_of_a_scheduler_must_be_escaped(harness):
    async def apply_with(day):
        job = {"queue": "billing", "name": "bill", "data": {"day": day}}
        spec = {"schedule": "@daily", "jobTemplate": job}
        await harness.apply("JobScheduler", {"metadata": {"name": "bill"}, "spec": spec})
        return conditions.find(harness.status("JobScheduler", "bill"), "Ready")

    assert "read job.tick_date in the handler" in (await apply_with("$(run.date)"))["message"]
    previous = await apply_with("$(run.previousTime)")
    assert "read job.previous_tick_at in the handler" in previous["message"]
    assert (await apply_with("$$(run.date)"))["status"] == "True"
    assert json.loads((await harness.scheduler("bill")).spec.job.data) == {"day": "$(run.date)"}


async def test_new_pool_is_rejected_but_an_unchanged_one_keeps_running(harness):
    async def apply_pool(name):
        handlers = [{"name": "load", "pod": step("load", "$(params.day)")["job"]["pod"]}]
        spec = {"queues": [name], "handlers": handlers}
        await harness.apply("WorkerPool", {"metadata": {"name": name}, "spec": spec})

    with earlier_release():
        await apply_pool("old")
    await apply_pool("new")
    for name in ("old", "new"):
        await harness.converge("WorkerPool", name)
    assert harness.reason("WorkerPool", "old") != "InvalidSpec"
    assert harness.reason("WorkerPool", "new") == "InvalidSpec"
