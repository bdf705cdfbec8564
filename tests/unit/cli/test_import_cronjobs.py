"""The `import cronjobs` command."""

import json
import re
import sys
from pathlib import Path

import pytest
import yaml

from anvilmq_manifests import yaml_loader
from tests.unit.cli.manifests import CONTAINER, cronjob

SAMPLE = (Path(__file__).parents[2] / "support" / "cronjobs.yaml").read_text(encoding="utf-8")
ITEMS = yaml.safe_load(SAMPLE)["items"]
TEN_YEARS_S = 315_360_000


def run(shell, *documents, options=""):
    return shell.run(f"import cronjobs -q {options}", stdin=json.dumps(documents))


def of_kind(result, kind):
    return [
        manifest
        for manifest in yaml_loader.load_all(result.out.encode())
        if manifest["kind"] == kind
    ]


def spec_of(result, kind):
    (manifest,) = of_kind(result, kind)
    return manifest["spec"]


def handler_of(result):
    return spec_of(result, "JobScheduler")["jobTemplate"]


def exit_rule(action, operator, *values, **fields):
    return {"action": action, "onExitCodes": {"operator": operator, "values": values, **fields}}


def test_output_can_be_linted_but_only_kubectl_can_apply_it(shell):
    output = run(shell, cronjob()).out
    assert shell.run("schedule lint -", stdin=output).lines == ["stdin: report: ok"]
    assert shell.run("schedule lint -", stdin=output.replace("0 2 * * *", "0 25 * * *")).code == 1
    applied = shell.run("schedule apply -", stdin=output)
    assert applied.code == 2
    assert "use kubectl apply" in applied.err
    pooled = run(shell, cronjob(), options="--pool cronjobs").out
    assert shell.run("schedule lint --strict -", stdin=pooled).lines[-1].endswith("cronjobs: ok")
    assert (
        shell.run("schedule lint -", stdin=pooled.replace("kind: Queue", "kind: Qeueu")).code == 1
    )


@pytest.mark.parametrize(
    ("schedule", "imported"),
    [
        ("*/90 * * * *", "0 * * * *"),
        ("5-20/61,30 ?/48 * * *", "5,30 0 * * *"),
        ("0 0 */45 */13 MON/8", "0 0 1 1 MON"),
        ("*/60 */24 */31 */12 */7", "*/60 */24 */31 */12 */7"),
    ],
)
def test_step_that_is_larger_than_its_field_becomes_its_only_match(shell, schedule, imported):
    result = run(shell, cronjob(schedule=schedule))
    assert spec_of(result, "JobScheduler")["schedule"] == imported
    assert ("larger than its field" in result.err) == (schedule != imported)
    assert shell.run("schedule lint -", stdin=result.out).code == 0


def test_quiet_commands_still_report_that_schedules_were_not_checked(shell, monkeypatch):
    monkeypatch.delattr("anvilmq_cli.input.cron_rules", raising=False)
    monkeypatch.setitem(sys.modules, "anvilmq_cli.input.cron_rules", None)
    imported = run(shell, cronjob(), options="-q")
    assert "were not checked" in imported.err
    assert "were not checked" in shell.run("schedule lint -q -", stdin=imported.out).err
    assert shell.run("schedule lint -", stdin=imported.out).code == 0
    assert shell.run("schedule lint --strict -", stdin=imported.out).code == 1


def test_each_cronjob_becomes_one_resource_without_a_broker(shell):
    result = shell.run("import cronjobs", stdin=SAMPLE)
    *differences, summary = result.err.splitlines()
    assert (result.code, summary, shell.connections) == (0, "imported 2 of 2 CronJobs", [])
    assert all(line.startswith("unlike a CronJob: ") for line in differences)
    clean, export = yaml_loader.load_all(result.out.encode())
    assert export["metadata"] == {
        "name": "export",
        "namespace": "shop",
        "labels": {"team": "data"},
        "annotations": {"example.com/owner": "Équipe données"},
    }
    assert export["spec"] == {
        "schedule": "30 2 * * *",
        "timeZone": "Europe/Berlin",
        "concurrencyPolicy": "Forbid",
        "startingDeadlineSeconds": 600,
        "history": {"completed": 5, "failed": 2},
        "jobTemplate": {
            "maxAttempts": 3,
            "backoff": {
                "type": "Exponential",
                "delaySeconds": 10,
                "maxDelaySeconds": 600,
                "jitterPercent": 0,
            },
            "maxDisruptions": 999,
            "lostPodTimeoutSeconds": 0,
            "podHistory": {"succeeded": 5, "failed": 2},
            "permanentExitCodes": [2, 42],
            "pod": {
                "metadata": {"labels": {"app": "export"}},
                "spec": ITEMS[0]["spec"]["jobTemplate"]["spec"]["template"]["spec"],
            },
        },
    }
    assert clean["spec"]["jobTemplate"] | {"pod": None} == {
        "maxAttempts": 1,
        "ttlSecondsAfterFinished": 120,
        "activeDeadlineSeconds": 900,
        "maxDisruptions": 0,
        "podHistory": {"succeeded": 3, "failed": 1, "ttlSeconds": 120},
        "pod": None,
    }
    assert "- |\n" in result.out, "a script keeps its line breaks"


def test_pool_form_binds_each_handler_and_queue(shell):
    result = shell.run("import cronjobs --pool cronjobs", stdin=SAMPLE)
    assert "replaces every handler of an existing WorkerPool cronjobs" in result.err
    pool, queues = spec_of(result, "WorkerPool"), ["cronjob-clean.up", "cronjob-export"]
    assert (pool["queues"], pool["concurrency"]) == (queues, 20)
    assert [handler["queues"] for handler in pool["handlers"]] == [[queue] for queue in queues]
    assert [queue["spec"]["queueName"] for queue in of_kind(result, "Queue")] == queues
    assert [queue["spec"]["retention"] for queue in of_kind(result, "Queue")] == [
        {"maxCompleted": 3, "completedSeconds": 120, "maxFailed": 1, "failedSeconds": 120},
        {
            "maxCompleted": 5,
            "completedSeconds": TEN_YEARS_S,
            "maxFailed": 2,
            "failedSeconds": TEN_YEARS_S,
        },
    ]


def test_guide_lists_exactly_the_differences_that_the_importer_reports(shell):
    rules = [exit_rule("Ignore", "In", 3)]
    job = {
        "backoffLimit": 5_000,
        "suspend": True,
        "manualSelector": True,
        "podFailurePolicy": {"rules": rules},
    }
    unusual = cronjob(
        schedule="@every 90m",
        startingDeadlineSeconds=0,
        metadata={"ownerReferences": [{"kind": "Backup", "name": "db"}]},
        job_metadata={"labels": {"a": "b"}, "annotations": {"a": "b"}},
        job=job | {"activeDeadlineSeconds": 0},
        pod={"restartPolicy": "OnFailure", "volumes": [{"name": "v", "emptyDir": {}}]},
    )
    errors = shell.run("import cronjobs", stdin=json.dumps(unusual)).err
    paths = re.findall(
        r"^(?:warning: stdin: report|unlike a CronJob): (\S+?)(?:\.rules\S+)?:",
        errors,
        re.MULTILINE,
    )
    page = (Path(__file__).parents[3] / "docs" / "reference" / "cronjobs.md").read_text(
        encoding="utf-8"
    )
    section = page.partition("## Differences")[2].partition("\n## ")[0]
    listed = re.findall(r"`(\w+)`", " ".join(re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)))
    assert set(listed) == {path.rpartition(".")[2] for path in paths}


@pytest.mark.parametrize(
    ("policies", "is_noted"),
    [(["Forbid", "Replace"], False), (["Forbid", "Allow"], True), ([None], True)],
)
def test_difference_of_allow_is_noted_only_if_a_cronjob_uses_it(shell, policies, is_noted):
    documents = []
    for index, policy in enumerate(policies):
        fields = {"concurrencyPolicy": policy} if policy else {}
        documents.append(cronjob(metadata={"name": f"report-{index}"}, **fields))
    result = shell.run("import cronjobs", stdin=json.dumps(documents))
    assert result.code == 0
    assert ("with Allow" in result.err) == is_noted


def test_repeated_key_gets_a_warning_and_its_last_value_applies(shell):
    text = yaml.safe_dump(cronjob()).replace("  schedule:", "  schedule: '@daily'\n  schedule:")
    result = shell.run("import cronjobs -q", stdin=text)
    assert spec_of(result, "JobScheduler")["schedule"] == "0 2 * * *"
    assert re.fullmatch(
        r"warning: stdin: line \d+: duplicate key 'schedule'; its last value applies\n", result.err
    )


def test_openshift_template_is_searched_unless_it_needs_processing(shell):
    template = {"kind": "Template", "objects": [cronjob()], "parameters": [{"name": "WHEN"}]}
    assert spec_of(run(shell, template), "JobScheduler")["schedule"] == "0 2 * * *"
    result = run(shell, template | {"objects": [cronjob(schedule="${WHEN}")]})
    assert result.code == 2
    assert "oc process" in result.err


@pytest.mark.parametrize("parameters", [5, True, "APP", {"name": "APP"}])
def test_malformed_openshift_parameters_are_rejected_if_a_cronjob_may_use_them(shell, parameters):
    template = {"kind": "Template", "objects": [cronjob()], "parameters": parameters}
    assert run(shell, template).code == 0
    result = run(shell, template | {"objects": [cronjob(pod={"serviceAccountName": "${APP}"})]})
    assert result.code == 2
    assert "parameters: must be a list" in result.err


def test_broker_accepts_the_schedulers_and_queues_of_the_pool_form(shell, broker):
    result = shell.run("import cronjobs --pool cronjobs", stdin=SAMPLE)
    for command, kind in (("queue", "Queue"), ("schedule", "JobScheduler")):
        applied = shell.run(f"{command} apply -", stdin=json.dumps(of_kind(result, kind)))
        assert applied.code == 0, applied.err
    broker.call("TriggerScheduler", name="export")
    (job,) = broker.jobs()
    assert (job.queue, job.name, job.policy.max_attempts) == ("cronjob-export", "export", 3)


HELM_OUTPUT = "---\n# Source: shop/templates/empty.yaml\n---\n".join(
    ["Pulled: shop:1.0\n", "{apiVersion: v1, kind: ConfigMap}\n", *map(yaml.safe_dump, ITEMS), ""]
)
API_ITEMS = [{key: item[key] for key in ("metadata", "spec")} for item in ITEMS]
FORMS = {
    "several documents": yaml.safe_dump_all(ITEMS),
    "Helm output": HELM_OUTPUT,
    "JSON list": json.dumps({"kind": "List", "items": ITEMS}, indent="\t"),
    "JSON array": json.dumps(ITEMS),
    "JSON Lines": "".join(f"{json.dumps(item)}\n" for item in ITEMS),
    "consecutive JSON objects": "\n".join(json.dumps(item, indent=2) for item in ITEMS),
    "API response": json.dumps(
        {"apiVersion": "batch/v1", "kind": "CronJobList", "items": API_ITEMS}
    ),
    "beta version": SAMPLE.replace("batch/v1", "batch/v1beta1"),
    "CRLF": SAMPLE.replace("\n", "\r\n"),
    "UTF-8 with a byte order mark": SAMPLE.encode("utf-8-sig"),
    "PowerShell redirection": SAMPLE.replace("\n", "\r\n").encode("utf-16"),
}


@pytest.mark.parametrize("form", FORMS)
def test_saved_forms_give_the_same_resources(shell, form):
    data = FORMS[form]
    Path("saved").write_bytes(data if isinstance(data, bytes) else data.encode())
    Path("empty.yaml").write_text("# Disabled by the chart's values.\n")
    result = shell.run("import cronjobs -q saved empty.yaml")
    assert (result.code, result.err) == (0, "")
    expected = shell.run("import cronjobs -", stdin=SAMPLE).out
    assert list(yaml.safe_load_all(result.out)) == list(yaml.safe_load_all(expected))


@pytest.mark.parametrize(
    ("data", "message"),
    [
        ("", "no CronJobs in stdin"),
        ("{apiVersion: v1, kind: List, items: []}", "check the namespace"),
        ("{apiVersion: apps/v1, kind: Deployment}", "only 1 Deployment"),
        ("{apiVersion: example.com/v1, kind: CronJob}", "only 1 CronJob of example.com/v1"),
        ("NAME     SCHEDULE\nreport   0 2 * * *\n", "kubectl get cronjobs -o yaml"),
        ("{{- if .Values.enabled }}\nkind: CronJob\n{{- end }}\n", "helm template"),
        (SAMPLE.encode("cp1252"), "save it as UTF-8"),
        (SAMPLE + SAMPLE, "duplicate key"),
        (f"{SAMPLE}---\n{SAMPLE}", "shop/export: is also defined in stdin"),
        (SAMPLE.replace("schedule:", "schedul:"), "did you mean schedule?"),
    ],
    ids=range(10),
)
def test_unusable_input_is_rejected_with_its_cause(shell, data, message):
    result = shell.run("import cronjobs", stdin=data)
    assert (result.code, result.out) == (2, "")
    assert message in result.err


@pytest.mark.parametrize(
    ("invalid", "message"),
    [
        (cronjob("Report"), "metadata.name: must be"),
        (cronjob(schedule="0 0 2 * * *"), "spec.schedule: expected 5 fields"),
        (cronjob(schedule="0 25 * * *"), "spec.schedule: hour '25'"),
        (cronjob(timeZone="Europe/Berln"), "spec.timeZone: unknown time zone"),
        (
            cronjob(concurrencyPolicy="forbid"),
            "spec.concurrencyPolicy: must be one of Allow, Forbid, Replace",
        ),
        (
            cronjob(job={"backoffLimit": "2"}),
            "spec.jobTemplate.spec.backoffLimit: must be a whole number",
        ),
        (
            cronjob(pod={"containers": [{"name": "main"}]}),
            "template.spec.containers[0]: Object missing required field",
        ),
    ],
)
def test_invalid_cronjob_is_left_out_and_prevents_a_pool(shell, invalid, message):
    result = run(shell, cronjob("valid"), invalid)
    assert result.code == 2
    assert [item["metadata"]["name"] for item in of_kind(result, "JobScheduler")] == ["valid"]
    assert message in result.err
    pooled = run(shell, cronjob("valid"), invalid, options="--pool batch")
    assert (pooled.code, pooled.out) == (2, "")


@pytest.mark.parametrize(
    ("options", "message"),
    [("--pool My.Pool", "--pool: must be"), ("--time-zone Berlin", "--time-zone: unknown")],
)
def test_invalid_option_is_named(shell, options, message):
    result = run(shell, cronjob(), options=options)
    assert (result.code, result.out) == (2, "")
    assert message in result.err


def test_command_does_not_wait_for_a_terminal(shell):
    result = shell.run("import cronjobs", tty=True)
    assert result.code == 2
    assert "name a file" in result.err


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"job": {"completions": 4}}, "completions: is 4"),
        ({"job": {"parallelism": 3}}, "parallelism: is 3"),
        ({"job": {"parallelism": 0, "completions": 1}}, "parallelism: is 0"),
        ({"job": {"completionMode": "Indexed", "completions": 1}}, "completionMode: is Indexed"),
        ({"job": {"managedBy": "example.com/batch"}}, "managedBy"),
        (
            {
                "pod": {
                    "containers": [CONTAINER | {"env": [{"name": "DIR", "value": "$(data)/in"}]}]
                }
            },
            "env DIR",
        ),
        (
            {"pod": {"containers": [CONTAINER | {"command": ["sh", "-c", "echo $(item)"]}]}},
            "command[2]: $(item)",
        ),
        ({"schedule": f"{','.join(map(str, range(50)))} * * * *"}, "exceeds 100 characters"),
    ],
)
def test_cronjob_that_would_do_different_work_is_left_out(shell, fields, cause):
    result = run(
        shell, cronjob("other", job={"parallelism": 3, "completions": 1}), cronjob(**fields)
    )
    assert result.code == 1
    assert [scheduler["metadata"]["name"] for scheduler in of_kind(result, "JobScheduler")] == [
        "other"
    ]
    assert "report: not imported" in result.err
    assert cause in result.err


@pytest.mark.parametrize(
    ("fields", "warning"),
    [
        ({"schedule": "@every 90m"}, "spec.schedule: @every is aligned"),
        ({"schedule": "0 0 31 2 *"}, "matches no date"),
        ({"startingDeadlineSeconds": 0}, "0 becomes 1"),
        ({"concurencyPolicy": "Forbid"}, "did you mean concurrencyPolicy?"),
        (
            {"metadata": {"ownerReferences": [{"kind": "Backup", "name": "db"}]}},
            "Backup db manages this CronJob",
        ),
        ({"job_metadata": {"labels": {"app": "shop"}}}, "labels: the Jobs will not have app"),
        (
            {"job_metadata": {"annotations": {"note": "a"}}},
            "annotations: the Jobs will not have note",
        ),
        ({"job": {"backoffLimit": 5_000}}, "5000 becomes 999"),
        ({"job": {"suspend": True}}, "the scheduler is suspended instead"),
        ({"job": {"manualSelector": True}}, "manualSelector: has no equivalent"),
        (
            {"job": {"selector": {"matchLabels": {"a": "b"}}}},
            "spec.jobTemplate.spec.selector: has no equivalent",
        ),
        (
            {"job": {"podFailurePolicy": {"rules": [exit_rule("Ignore", "In", 3)]}}},
            "rules[0]: Ignore has no",
        ),
        (
            {
                "job": {
                    "podFailurePolicy": {
                        "rules": [{"action": "FailJob", "onPodConditions": [{"type": "Bad"}]}]
                    }
                }
            },
            "rules[0]: has no equivalent",
        ),
        (
            {"pod": {"restartPolicy": "OnFailure", "volumes": [{"name": "v", "emptyDir": {}}]}},
            "uses a new pod",
        ),
    ],
)
def test_changed_behaviour_gets_one_warning(shell, fields, warning):
    result = run(shell, cronjob(**fields))
    (line,) = result.err.splitlines()
    assert (result.code, handler_of(result)["pod"]["spec"]["restartPolicy"]) == (0, "Never")
    assert line.startswith("warning: stdin: report: ")
    assert warning in line


@pytest.mark.parametrize(
    ("fields", "options", "zone"),
    [
        ({}, "", None),
        ({}, "--time-zone Asia/Tokyo", "Asia/Tokyo"),
        ({"timeZone": "Europe/Paris"}, "--time-zone Asia/Tokyo", "Europe/Paris"),
        ({"schedule": "CRON_TZ=Europe/Oslo 0  2 * * * "}, "", "Europe/Oslo"),
        ({"schedule": "TZ=Europe/Oslo 0 2 * * *"}, "--time-zone Asia/Tokyo", "Europe/Oslo"),
    ],
)
def test_time_zone_comes_from_the_cronjob_or_else_the_option(shell, fields, options, zone):
    spec = spec_of(run(shell, cronjob(**fields), options=options), "JobScheduler")
    assert (spec["schedule"], spec.get("timeZone")) == ("0 2 * * *", zone)


def test_first_matching_failure_rule_decides_whether_an_exit_code_is_retried(shell):
    rules = [exit_rule("Count", "In", 1, 2), exit_rule("FailJob", "NotIn", 3, containerName="main")]
    result = run(shell, cronjob(job={"podFailurePolicy": {"rules": rules}}))
    assert (handler_of(result)["permanentExitCodes"], result.err) == (list(range(4, 256)), "")


@pytest.mark.parametrize(
    ("pod", "field"),
    [
        ({"backoffLimit": 1}, "backoffLimit"),
        ({"containers": [CONTAINER | {"volumes": []}]}, "containers[0].volumes"),
        (
            {"securityContext": {"allowPrivilegeEscalation": False}},
            "securityContext.allowPrivilegeEscalation",
        ),
    ],
)
def test_cronjob_whose_pod_has_an_unknown_field_is_not_replaced(shell, pod, field):
    result = run(shell, cronjob(pod=pod))
    assert result.code == 1
    assert "JobScheduler" not in result.out
    assert f"spec.jobTemplate.spec.template.spec.{field}: unknown field" in result.err


def test_invalid_cronjob_hides_only_the_cronjobs_with_its_name(shell):
    patch = {"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": "patched"}}
    documents = [cronjob(metadata={"name": name}) for name in ("patched", "other")]
    result = run(shell, *documents, patch)
    assert result.code == 2
    assert [item["metadata"]["name"] for item in yaml.safe_load_all(result.out)] == ["other"]
    assert "patched: another CronJob with this name has an error" in result.err


def test_yaml_of_another_kind_does_not_hide_the_cronjobs(shell):
    service = (
        "apiVersion: v1\nkind: Service\nmetadata:\n  name: web\n"
        "  labels: &labels {tier: web}\n  annotations: {tier: db, <<: *labels}\n"
    )
    result = shell.run("import cronjobs -", stdin=f"{service}---\n{yaml.safe_dump(cronjob())}")
    assert result.code == 0
    assert "imported 1 of 1 CronJobs; ignored 1 Service" in result.err


def test_kueue_can_hold_a_pod_indefinitely(shell):
    labels = {"kueue.x-k8s.io/queue-name": "batch"}
    result = run(shell, cronjob(job={"suspend": True}, job_metadata={"labels": labels}))
    handler = handler_of(result)
    assert (handler["startTimeoutSeconds"], handler["pod"]["metadata"], result.err) == (
        0,
        {"labels": labels},
        "",
    )
    assert "suspend" not in spec_of(result, "JobScheduler")


def test_history_limit_of_zero_keeps_nothing(shell):
    result = run(
        shell,
        cronjob(successfulJobsHistoryLimit=0, job={"ttlSecondsAfterFinished": 86_400}),
        options="--pool p",
    )
    assert spec_of(result, "Queue")["retention"] == {
        "completedSeconds": 0,
        "maxFailed": 1,
        "failedSeconds": 86_400,
    }
    (handler,) = spec_of(result, "WorkerPool")["handlers"]
    assert handler["podHistory"] == {"succeeded": 0, "failed": 1, "ttlSeconds": 86_400}


def test_options_set_the_pool_history_and_suspension(shell):
    result = run(
        shell,
        cronjob(job={"ttlSecondsAfterFinished": 5}),
        options="--pool old --history 50 --suspend",
    )
    assert of_kind(result, "WorkerPool")[0]["metadata"] == {"name": "old"}
    assert spec_of(result, "JobScheduler")["suspend"] is True
    assert set(spec_of(result, "Queue")["retention"].values()) == {50, TEN_YEARS_S}


def test_pools_never_share_a_name_or_exceed_their_limits(shell):
    large = {"containers": [CONTAINER | {"args": ["x" * 150_000]}]}
    result = run(
        shell,
        cronjob(),
        *(cronjob(f"job-{number}", metadata={"namespace": "many"}) for number in range(65)),
        *(cronjob(name, metadata={"namespace": "large"}, pod=large) for name in "ab"),
        options="--pool cronjobs",
    )
    pools = [
        (*pool["metadata"].values(), len(pool["spec"]["queues"]))
        for pool in of_kind(result, "WorkerPool")
    ]
    assert pools == [
        ("cronjobs-local", 1),
        ("cronjobs", "large", 1),
        ("cronjobs-2", "large", 1),
        ("cronjobs", "many", 64),
        ("cronjobs-2", "many", 1),
    ]


@pytest.mark.parametrize(
    "text",
    ["y", "on", "1e3", "0644", "", " a\n b \n", "a\n\n", "a\tb\n", "a\r\n", "\x1b[0m", "$$(A)"],
)
def test_arguments_are_written_so_that_they_read_back_unchanged(shell, text):
    container = CONTAINER | {"args": [text]}
    result = run(shell, cronjob(pod={"containers": [container]}))
    assert handler_of(result)["pod"]["spec"]["containers"] == [container]


@pytest.mark.parametrize(
    ("options", "completed", "failed"), [("", 3, 1), ("--history 100", 100, 100)]
)
def test_history_option_applies_to_successes_and_to_failures(shell, options, completed, failed):
    result = shell.run(f"import cronjobs {options}", stdin=json.dumps(cronjob()))
    assert spec_of(result, "JobScheduler")["history"] == {"completed": completed, "failed": failed}
