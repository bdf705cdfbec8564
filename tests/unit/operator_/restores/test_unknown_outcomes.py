"""A FlowRun with KeepOutcome waits while the broker may lack the record of an earlier run."""

import pytest
from msgspec.structs import replace

from anvilmq import errors
from anvilmq_operator.controllers.context import Context
from anvilmq_proto.v1 import system_service_pb2 as pb
from tests.support.rules import rule
from tests.unit.operator_.harness import manual_reconciler
from tests.unit.operator_.restores import sites
from tests.unit.operator_.restores.cluster import BACKUP

TEMPLATE = sites.in_git(
    "FlowTemplate", "refund", steps=[{"name": "pay", "job": {"queue": "bank", "name": "refund"}}]
)


def flow_run(policy="KeepOutcome"):
    run = sites.in_git("FlowRun", "march", templateRef={"name": "refund"})
    run["metadata"]["annotations"]["anvilmq.io/recreate-policy"] = policy
    return run


@pytest.fixture
async def site(harness, tmp_path):
    """Provide a namespace without a Broker, whose broker has an empty database."""
    started = sites.Site(harness, tmp_path)
    await started.serve()
    yield started
    await started.stop()


async def roll_out(site):
    for _ in range(3):
        site.harness.pod_ready()
        await site.cluster.step()
    await site.harness.settle(within_s=2)


async def start_default_broker(site):
    await site.apply(TEMPLATE)
    await site.harness.settle(within_s=60)
    await site.harness.converge("Broker", "default")
    await roll_out(site)


async def restart_operator(harness, **broker_defaults):
    old = harness.ctx
    await old.queue.stop()
    defaults = replace(old.settings.broker_defaults, **broker_defaults)
    settings = replace(old.settings, broker_defaults=defaults)
    harness.ctx = Context(settings, old.kube, old.brokers, old.clock, old.telemetry)
    harness.reconciler = manual_reconciler(harness.ctx)
    await harness.reconciler.load_brokers()


def outcome(site):
    conditions = site.harness.status("FlowRun", "march")["conditions"]
    (succeeded,) = [item for item in conditions if item["type"] == "Succeeded"]
    return f"{succeeded['reason']}: {succeeded['message']}"


@rule("8.8")
@pytest.mark.parametrize(
    "edit",
    [
        {"managedFields": [{"manager": "kubectl-client-side-apply"}]},
        {"managedFields": [{"manager": "kubectl"}]},
        {"managedFields": [{"manager": "argocd-controller"}]},
    ],
)
async def test_first_installation_runs_once_an_empty_broker_is_applied(site, edit):
    await start_default_broker(site)
    await site.apply(flow_run())
    assert outcome(site).startswith("EarlierRunUnknown: the operator created this namespace's")
    assert await site.flows() == []
    site.cluster.broker["metadata"] |= edit
    await roll_out(site)
    assert len(await site.flows()) == 1


@rule("8.8")
async def test_broker_that_the_message_suggests_releases_the_run_with_any_tool(site):
    await start_default_broker(site)
    await site.apply(flow_run())
    assert "`spec: {suspend: false}`" in outcome(site)
    site.cluster.broker["metadata"]["managedFields"] = [{"manager": "pulumi-kubernetes"}]
    site.harness.api.put("Broker", site.cluster.broker | {"spec": {"suspend": False}})
    await roll_out(site)
    assert len(await site.flows()) == 1


async def test_annotation_of_another_controller_does_not_release_the_run(site):
    await start_default_broker(site)
    await site.apply(flow_run())
    site.cluster.broker["metadata"]["managedFields"] = [{"manager": "kubectl-annotate"}]
    await roll_out(site)
    assert await site.flows() == []


@rule("8.8")
async def test_run_does_not_repeat_when_the_real_broker_follows_the_default_one(site):
    await start_default_broker(site)
    await site.apply(flow_run())
    site.cluster.responses["ListBackups"] = pb.ListBackupsResponse(unrestored_backup="old.db")
    site.harness.link.failures["ListBackups"] = [errors.Unavailable("the bucket is slow")] * 100
    site.harness.api.put("Broker", site.cluster.broker | {"spec": {"backup": BACKUP}})
    await roll_out(site)
    await site.resync()
    assert outcome(site).startswith("BrokerNotReady: waiting for the operator to check")

    site.harness.link.failures["ListBackups"] = []
    await roll_out(site)
    assert outcome(site).startswith("EarlierRunUnknown: the Broker reports BackupNotRestored")
    assert await site.flows() == []

    site.cluster.annotate("acknowledge-database", site.data_dir.name)
    await roll_out(site)
    assert len(await site.flows()) == 1


async def test_run_waits_after_the_database_was_replaced(site):
    await site.cluster.start()
    await site.serve()
    await roll_out(site)
    await site.apply(TEMPLATE, flow_run())
    assert outcome(site).startswith("EarlierRunUnknown: the Broker reports DatabaseReplaced")


@pytest.mark.parametrize("policy", ["RunAgain", ""])
async def test_other_runs_start_on_a_default_broker(site, policy):
    await start_default_broker(site)
    await site.apply(flow_run(policy))
    assert len(await site.flows()) == 1


async def test_run_starts_on_a_default_broker_from_an_earlier_release(site):
    metadata = {"name": "default", "labels": {"anvilmq.io/implicit": "true"}}
    await site.harness.apply("Broker", {"metadata": metadata, "spec": {}})
    await roll_out(site)
    await site.apply(TEMPLATE, flow_run())
    assert len(await site.flows()) == 1


@pytest.mark.parametrize("is_added_later", [False, True])
async def test_run_starts_on_a_default_broker_with_the_charts_backups(site, is_added_later):
    if is_added_later:
        await start_default_broker(site)
    await restart_operator(site.harness, backup={"s3": {"url": "s3://all"}})
    site.cluster.responses["GetStorageInfo"] = pb.GetStorageInfoResponse(last_backup_at_ms=1)
    await start_default_broker(site)
    site.harness.clock.advance(120_000)
    await roll_out(site)
    await site.apply(flow_run())
    assert len(await site.flows()) == 1


async def test_started_flow_continues_when_the_policy_is_added(site):
    await start_default_broker(site)
    await site.apply(flow_run("RunAgain"))
    annotations = site.harness.api.get("FlowRun", "march")["metadata"]["annotations"]
    annotations["anvilmq.io/recreate-policy"] = "KeepOutcome"
    await site.harness.converge("FlowRun", "march")
    assert outcome(site).startswith("Running")
