"""On a broker of version 0.5.0, each field of 0.6.0 either works or says that it needs a newer
broker.

Run this with `make thorough PART=upgrades`. tests/e2e/processes/test_broker_0_5.py covers the
commands and the HTTP API, and checks that the manifests use every new field.
"""

import json
from pathlib import PurePosixPath

import pytest

from tests.e2e.kubernetes import backups, file_pipeline, plugin, pools, release, resources
from tests.e2e.kubernetes.receiver import Receiver
from tests.e2e.kubernetes.resources import BROKER, POD
from tests.e2e.kubernetes.upgrades import fields_0_6 as fields
from tests.e2e.kubernetes.upgrades import released_broker
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import images

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]
old_image, old = released_broker.old_image, released_broker.old


def test_refused_fields_name_the_broker_and_become_ready_when_it_is_unpinned(old_image, kubectl):
    def stall():
        return kubectl.condition(BROKER, "Stalled")

    released_broker.start(kubectl, old_image)
    uid = kubectl.get(POD)["metadata"]["uid"]
    names = [resources.reference(item) for item in fields.REFUSED]
    kubectl.apply(*fields.REFUSED)
    for name in names:
        kubectl.wait_for_reason(name, "BrokerTooOld")
        assert "set a newer spec.image" in kubectl.condition(name)["message"]
    for field in fields.REFUSED_DASHBOARDS:
        kubectl.apply(fields.dashboard(field, image=old_image))
        wait_until(
            lambda field=field: f"spec.dashboard.{field}" in stall()["message"],
            f"the Broker names {field}",
        )
        assert stall()["reason"] == "BrokerTooOld"
    assert kubectl.get(POD)["metadata"]["uid"] == uid

    kubectl.apply(fields.dashboard("api"))
    kubectl.wait(f"--for=jsonpath={{.status.image}}={images.IMAGE}", BROKER)
    kubectl.wait("--for=condition=Ready", BROKER, *names)
    kubectl.wait("--for=condition=Stalled=False", BROKER)


def test_private_workspaces_result_fields_and_chosen_names_work(old):
    old.apply(*fields.PIPELINE_INPUTS, *fields.PIPELINE)
    flow_id = file_pipeline.flow_id(old, "week")
    with pools.connected(old) as app:
        assert app.handle(flow_id).result_sync(timeout=pools.WAIT) == fields.PIPELINE_RESULT
        assert app.handle(plugin.jobs_of(app, flow_id)["report"].job_id).result_sync(
            timeout=pools.WAIT
        ) == {"rows": 2}
    old.wait("--for=condition=Succeeded", "flowrun/week")
    wait_until(
        lambda: not old.list("pvc", "anvilmq.io/workspace"), "the workspaces are deleted", 240
    )
    assert "needs a newer broker than 0.5.0" in plugin.run(
        old, "flow retry week --done chosen --timeout 60s", code=4
    )


def test_secret_urls_and_result_fields_work_in_each_kind_of_handler(old):
    with Receiver() as receiver:
        url = f"http://{receiver.expose(old, 'hook')}:{receiver.port}/secret"
        secret = {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": "hook"},
            "stringData": {"url": url},
        }
        old.apply(
            secret, *fields.HANDLERS, resources.run("announce", templateRef={"name": "announce"})
        )
        old.wait("--for=condition=Ready", "jobscheduler/post", "jobscheduler/version")
        with pools.connected(old) as app:
            posts = app.trigger_sync("post"), app.ref("tools", "post").add_sync({"from": "pool"})
            versions = app.trigger_sync("version"), app.ref("tools", "version").add_sync(None)
            assert [job.result_sync(timeout=pools.WAIT) for job in versions] == [
                {"version": "1.10"}
            ] * 2
            for job in posts:
                job.result_sync(timeout=pools.WAIT)
        old.wait("--for=condition=Succeeded", "flowrun/announce")
    received = {(request.path, json.loads(request.body)["from"]) for request in receiver.requests}
    assert received == {("/secret", sender) for sender in ("step", "finally", "scheduler", "pool")}


def test_upgrade_can_be_undone_as_the_guide_says(old_image, kubectl):
    def wait_for(version):
        kubectl.wait(f"--for=jsonpath={{.status.version}}={version}", BROKER)
        kubectl.wait("--for=condition=Ready", BROKER)

    def add_job():
        return plugin.anvilmq(kubectl, "add reports announce").strip()

    kubectl.apply(backups.BACKUP_CLAIM, resources.broker(image=old_image, backup=backups.LOCATION))
    wait_for(release.TAG)
    kept = add_job()
    name = PurePosixPath(plugin.anvilmq(kubectl, "admin backup -q")).name
    kubectl.patch(BROKER, {"spec": {"image": None}})
    wait_for(release.NEW_TAG)
    add_job()

    kubectl.patch(BROKER, {"spec": {"image": old_image}})
    kubectl.wait_for_reason(BROKER, "DowngradeRefused")
    backups.restore(kubectl, name)

    wait_for(release.TAG)
    assert plugin.anvilmq(kubectl, "job list --queue reports --output name").split() == [kept]
