"""The chart's monitoring objects work with a real broker and real Prometheus."""

import asyncio
import json
import re
import shutil
import threading
import time
from pathlib import Path
from string import Template

import pytest
import yaml
from prometheus_client import start_http_server

from anvilmq import Anvil, Job
from anvilmq._transport.channel import Channel
from anvilmq._transport.settings import Settings
from anvilmq.admin import Admin
from anvilmq_operator.render import names
from anvilmq_operator.telemetry import Telemetry
from anvilmq_proto.v1.job_service_pb2 import CancelJobRequest
from tests.e2e.cli.commands import Commands
from tests.e2e.docs import snippets
from tests.e2e.kubernetes.waiting import wait_until
from tests.support import prometheus
from tests.support.broker_process import BrokerProcess
from tests.support.sample_shop import Shop
from tests.support.situations import SITUATIONS
from tools.cluster import chart
from tools.cluster.commands import run

ENABLED = [f"monitoring.{part}.enabled=true" for part in ("podMonitors", "alerts", "dashboard")]
RULES, DASHBOARD = "PrometheusRule/anvilmq", "ConfigMap/anvilmq-grafana-dashboard"
BROKERS, OPERATOR = "PodMonitor/anvilmq-broker", "PodMonitor/anvilmq-operator"
POSTGRES_ONLY = {
    "anvilmq_leader",
    "anvilmq_replica_ready",
    "anvilmq_database_available",
    "anvilmq_postgres_oldest_snapshot_age_transactions",
}
RELOADED_FILES_ONLY = {"anvilmq_file_reload_failed", "anvilmq_certificate_expiring"}
"""The tests in tests/e2e/failover check these metrics."""
RELAYS_ONLY = {"anvilmq_outbox_rows", "anvilmq_outbox_oldest_row_age_seconds"}
"""tests/e2e/processes/test_outbox_relay.py checks these metrics."""
GROUPS_ONLY = {'anvilmq_groups{state="halted"}'}
OVERDUE_TEST_ONLY = {"anvilmq_jobs_blocked", "anvilmq_operator_scheduler_overdue_timestamp_seconds"}
OPERATOR_ONLY = {
    'up{job="anvilmq-operator"}',
    "anvilmq_operator_broker_node_lost",
    "anvilmq_operator_broker_data_lost",
    'anvilmq_operator_broker_upgrade{state="failed"}',
}
SCHEDULER = """
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: doubler}
spec:
  everySeconds: 1
  jobTemplate: {queue: demo, name: double, data: {"n": 1}}
---
apiVersion: anvilmq.io/v1alpha1
kind: JobScheduler
metadata: {name: pipeline}
spec:
  everySeconds: 1
  flow: {templateRef: {name: pipeline}}
"""
TEMPLATE = (
    '{name: pipeline, steps: [{name: double, job: {queue: demo, name: double, data: {"n": 1}}}]}'
)


def render(*values):
    manifests = yaml.safe_load_all(
        chart.render("--set=crds.install=false", *(f"--set={value}" for value in values))
    )
    return {
        f"{manifest['kind']}/{manifest['metadata']['name']}": manifest
        for manifest in manifests
        if manifest
    }


def write_rules(directory, manifests):
    path = directory / "rules.yaml"
    path.write_text(yaml.safe_dump(manifests[RULES]["spec"]))
    return path


@pytest.fixture(scope="module")
def manifests():
    return render(
        *ENABLED, "monitoring.alerts.noWorkerSeconds=1", "monitoring.labels.release=metrics"
    )


@pytest.fixture
def broker(tmp_path):
    with BrokerProcess(tmp_path) as running:
        yield running


@pytest.fixture
def query(broker, manifests, tmp_path):
    (relabeling,) = manifests[BROKERS]["spec"]["podMetricsEndpoints"][0]["relabelings"]
    labels = {"namespace": "shop", relabeling["targetLabel"]: relabeling["replacement"]}
    with prometheus.serve(
        tmp_path, broker.http_address, labels, write_rules(tmp_path, manifests)
    ) as run_query:
        yield run_query


def wait_for_new_samples(query, metric):
    """Wait until each series of a metric has a sample that is newer than this call."""
    expression = f"min(timestamp({metric})) > {time.time()}"
    wait_until(lambda: query(expression), f"{metric} has new samples")


def test_monitoring_is_off_by_default(manifests):
    added = manifests.keys() - render().keys()
    assert added == {RULES, DASHBOARD, BROKERS, OPERATOR, "PodMonitor/anvilmq-worker"}
    assert {manifests[name]["metadata"]["labels"]["release"] for name in added} == {"metrics"}


def test_pod_monitors_select_the_pods_in_the_watched_namespaces(manifests):
    operator_labels = manifests["Deployment/anvilmq-operator"]["spec"]["template"]["metadata"][
        "labels"
    ]
    assert manifests[OPERATOR]["spec"]["selector"]["matchLabels"].items() <= operator_labels.items()
    assert manifests[BROKERS]["spec"]["selector"]["matchLabels"].items() <= names.LABELS.items()
    assert manifests[BROKERS]["spec"]["namespaceSelector"] == {"any": True}
    assert render(*ENABLED, "watchNamespaces={a,b}")[BROKERS]["spec"]["namespaceSelector"] == {
        "matchNames": ["a", "b"]
    }


def test_every_alert_passes_promtool_tests(tmp_path):
    rules = write_rules(tmp_path, render(*ENABLED))
    cases = Path(shutil.copy(Path(__file__).with_name("alert_cases.yaml"), tmp_path))
    assert set(re.findall(r"AnvilMQ\w+", rules.read_text())) == set(
        re.findall(r"AnvilMQ\w+", cases.read_text())
    )
    assert "SUCCESS" in run(prometheus.find_binary("promtool"), "test", "rules", cases)


def test_query_in_the_guide_ranks_job_names_by_failed_attempts(tmp_path):
    (block,) = [
        block for block in snippets.read("docs/howto/monitoring.md") if block.language == "promql"
    ]
    attempts_per_hour = [
        ("charge", "failed", 3),
        ("charge", "timed_out", 2),
        ("charge", "completed", 50),
        ("refund", "stalled", 1),
        ("welcome", "failed", 0),
        ("welcome", "released", 9),
    ]
    series = [
        {
            "series": f'anvilmq_job_name_attempts_total{{queue="shop", name="{name}", outcome="{outcome}"}}',
            "values": f"0+{count}x30",
        }
        for name, outcome, count in attempts_per_hour
    ]
    expected = [
        {"labels": '{queue="shop", name="charge"}', "value": 120},
        {"labels": '{queue="shop", name="refund"}', "value": 24},
    ]
    # Prometheus extrapolates increases, which can leave a rounding error.
    check = {"expr": f"round({block.text})", "eval_time": "30h", "exp_samples": expected}
    case = {"interval": "1h", "input_series": series, "promql_expr_test": [check]}
    cases = tmp_path / "cases.yaml"
    cases.write_text(yaml.safe_dump({"evaluation_interval": "1h", "tests": [case]}))
    assert "SUCCESS" in run(prometheus.find_binary("promtool"), "test", "rules", cases)


def test_no_worker_alert_fires_until_a_worker_connects(broker, query, tmp_path):
    commands = Commands(broker.url, tmp_path)
    alert = (
        'ALERTS{alertname="AnvilMQNoWorker", alertstate="firing", namespace="shop", queue="demo"}'
    )
    assert commands.run("add", "demo", "fail").code == 0
    wait_until(lambda: query(alert), "the alert fires")
    with commands.start("worker", "run", "shop:app"):
        first_failure = 'increase(anvilmq_jobs_finished_total{state="failed"}[5m]) > 0'
        wait_until(lambda: query(first_failure), "the first failure is visible as an increase")
        wait_until(lambda: not query(alert), "the alert is resolved")


def test_jobs_behind_a_group_raise_an_alert_until_its_holder_ends(broker, tmp_path):
    rules = write_rules(tmp_path, render(*ENABLED, "monitoring.alerts.backlogAgeSeconds=2"))
    rules.write_text(re.sub(r"for: \w+", "for: 1s", rules.read_text()))
    commands = Commands(broker.url, tmp_path)
    holder = commands.run(
        "add", "demo", "double", "--group-id", "alice", "--delay", "1h", "--order-key", "1"
    ).out.split()[0]
    assert commands.run("add", "demo", "double", "--group-id", "alice").code == 0
    alert = 'ALERTS{alertname="AnvilMQGroupHeld", alertstate="firing", queue="demo"}'
    with prometheus.serve(tmp_path, broker.http_address, {"namespace": "shop"}, rules) as query:
        wait_until(lambda: query(alert), "the alert fires")
        assert commands.run("job", "cancel", holder).code == 0
        wait_until(lambda: not query(alert), "the alert is resolved")


async def test_alerts_fire_in_exactly_the_unhealthy_situations(broker, query):
    def alerts():
        # A pending alert counts, so that the test need not wait for each rule's duration.
        labels = [sample["metric"] for sample in query("ALERTS")]
        return {
            (one.get("queue") or one.get("scheduler"), one["alertname"].removeprefix("AnvilMQ"))
            for one in labels
        }

    channel = Channel(Settings(broker.url))
    shop = Shop(Admin(channel, timeout_s=60))
    for situation in SITUATIONS:
        await situation.create(shop)
        # The counters of a queue start at zero when it has its first job.
        await shop.admin.cancel_job(CancelJobRequest(job_id=await shop.add(situation.name)))
    wait_until(
        lambda: len(query('anvilmq_attempts_total{outcome="failed"}')) == len(SITUATIONS),
        "a first scrape",
    )
    for situation in SITUATIONS:
        await situation.arrange(shop, situation.name)
    await channel.close()
    # An earlier scrape can show a job that was about to be claimed or cancelled.
    wait_for_new_samples(query, "up")
    wait_for_new_samples(query, "ALERTS")
    expected = {(situation.name, alert) for situation in SITUATIONS for alert in situation.alerts}
    wait_until(lambda: expected <= alerts(), "the alerts are raised")
    assert {(name, alert) for name, alert in alerts() if name} == expected


def test_overdue_alert_fires_for_hung_and_skipped_runs_and_for_a_broker_that_is_down(
    broker, manifests, tmp_path
):
    def firing(alert="AnvilMQScheduleOverdue", label="scheduler"):
        alerts = query(f'ALERTS{{alertname="{alert}", alertstate="firing", namespace="shop"}}')
        return {item["metric"][label] for item in alerts}

    rules = write_rules(tmp_path, manifests)
    rules.write_text(re.sub(r"for: \w+", "for: 1s", rules.read_text()))
    app, finish, operator = Anvil(broker.url), threading.Event(), Telemetry()

    @app.job(queue="runs")
    def work(job: Job, hangs: bool) -> None:
        if hangs:
            job.set_blocked("LockHeld")
            finish.wait(240)

    async def serve():
        async with app.worker(grace="1s"):
            await asyncio.to_thread(finish.wait, 240)

    exporter, _ = start_http_server(0, "127.0.0.1", operator.registry)
    operator_address = f"127.0.0.1:{exporter.server_port}"
    worker = threading.Thread(target=asyncio.run, args=(serve(),))
    with (
        app,
        prometheus.serve(
            tmp_path, broker.http_address, {"namespace": "shop"}, rules, [operator_address]
        ) as query,
    ):
        worker.start()
        try:
            options = {"every": "1s", "overdue_after": "3s"}
            app.schedule_sync("hung", work.spec(True), limit=1, **options)
            app.schedule_sync("skipping", work.spec(True), concurrency_policy="forbid", **options)
            app.schedule_sync("healthy", work.spec(False), every="1s", overdue_after="15s")
            app.schedule_sync("monthly", work.spec(False), cron="@monthly")
            wait_until(
                lambda: firing() == {"hung", "skipping"}, "only the stuck schedulers are overdue"
            )
            wait_until(
                lambda: firing("AnvilMQJobsBlocked", "queue") == {"runs"},
                "the blocked jobs are reported",
            )
            # The operator's unit tests check that it copies these times.
            for scheduler in app.schedules_sync():
                operator.overdue.labels("shop", scheduler.name).set(
                    scheduler.overdue_at.timestamp()
                )
        finally:
            finish.set()
            worker.join()
        broker.stop()
        wait_until(lambda: "healthy" in firing(), "the scheduler of the stopped broker is overdue")
        assert "monthly" not in firing()
    exporter.shutdown()
    exporter.server_close()


def test_every_dashboard_query_and_alert_input_returns_data(broker, query, manifests, tmp_path):
    dashboard = json.loads(manifests[DASHBOARD]["data"]["anvilmq.json"])
    expressions = [
        target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", ())
    ]
    assert expressions
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            selector, label = re.fullmatch(
                r"label_values\((.+), (\w+)\)", variable["query"]
            ).groups()
            expressions.append(f"count by ({label}) ({selector}) unless on ({label}) vector(0)")
    for rule in manifests[RULES]["spec"]["groups"][0]["rules"]:
        expressions += (
            set(re.findall(r"\b(?:up|anvilmq_\w+)(?:\{.*?\})?", rule["expr"]))
            - RELAYS_ONLY
            - OVERDUE_TEST_ONLY
            - POSTGRES_ONLY
            - RELOADED_FILES_ONLY
            - GROUPS_ONLY
            - OPERATOR_ONLY
        )

    commands = Commands(broker.url, tmp_path)
    (tmp_path / "scheduler.yaml").write_text(SCHEDULER)
    (tmp_path / "template.yaml").write_text(TEMPLATE)
    for arguments in (
        ["flow", "template", "apply", "template.yaml"],
        ["schedule", "apply", "scheduler.yaml"],
        ["admin", "backup"],
    ):
        result = commands.run(*arguments)
        assert result.code == 0, result.err
    with commands.start("worker", "run", "shop:app", "--queues", "demo"):
        for expression in expressions:
            expanded = Template(expression).substitute(
                namespace="shop", queue=".*", __rate_interval="1m"
            )
            # The comparison removes NaN, which is the quantile of a histogram that has no
            # observations.
            wait_until(
                lambda expanded=expanded: query(f"({expanded}) > -Inf"),
                f"{expanded} returns data",
                60,
            )
    run(prometheus.find_binary("promtool"), "check", "metrics", stdin=broker.get("/metrics"))
