"""The operator does what the README, the production checklist and the page on performance show."""

import re

import pytest
import yaml

from anvilmq.admin import Admin
from anvilmq_operator import settings
from anvilmq_operator.render.names import POD_REVISION
from anvilmq_operator.render.revisions import Revision
from anvilmq_proto.v1 import worker_service_pb2
from tests.e2e.docs import readme, snippets
from tests.support import production_values
from tests.unit.operator_.builders import pod
from tests.unit.operator_.harness import running
from tests.unit.operator_.runs import COMPLETE, resync

CRD = yaml.safe_load((snippets.ROOT / "crds/jobschedulers.yaml").read_text())
COLUMNS = [
    column
    for column in CRD["spec"]["versions"][0]["additionalPrinterColumns"]
    if "priority" not in column
]


@pytest.fixture
async def harness(tmp_path):
    async with running(tmp_path) as started:
        yield started


def documented_row():
    """Return the cells of the README's `kubectl get jobschedulers`, by heading."""
    headings, row = readme.output_of("kubectl get jobschedulers").splitlines()
    return {
        match[1]: row[match.start() : match.end()].strip()
        for match in re.finditer(r"(\w+) *", headings)
    }


def select(resource, json_path):
    """Return the text that a column of the CRD selects, which is empty if the field is missing."""
    if match := re.fullmatch(r'\.status\.conditions\[\?\(@\.type=="(\w+)"\)\]\.(\w+)', json_path):
        conditions = {
            condition["type"]: condition for condition in resource["status"]["conditions"]
        }
        return conditions[match[1]][match[2]]
    _, section, field = json_path.split(".")
    return str(resource[section].get(field, ""))


async def complete_next_job(harness, queue):
    admin = Admin(harness.link._loopback)
    claim = worker_service_pb2.ClaimJobsRequest(
        worker={"worker_id": "w"}, queues=[queue], max_jobs=1
    )
    (delivery,) = (await admin.claim_jobs(claim)).deliveries
    settlements = [{"job_id": delivery.job_id, "lease_token": delivery.lease_token, **COMPLETE}]
    await admin.settle_jobs(worker_service_pb2.SettleJobsRequest(settlements=settlements))


def test_readme_shows_the_columns_of_the_crd():
    assert list(documented_row()) == ["NAME", *(column["name"].upper() for column in COLUMNS)]


async def test_readme_shows_the_status_after_a_successful_run(harness):
    await harness.broker_ready()
    await harness.apply("JobScheduler", readme.scheduler())
    await harness.settle(within_s=2)
    harness.clock.advance(60_000)
    await resync(harness)
    await complete_next_job(harness, "cronjob-hello")
    await resync(harness)

    scheduler = harness.api.get("JobScheduler", "hello")
    row = documented_row()
    for column in COLUMNS:
        heading = column["name"].upper()
        value = select(scheduler, column["jsonPath"])
        if column["type"] == "date" or heading == "NEXT":
            assert bool(row[heading]) == bool(value), heading
        else:
            assert row[heading] == value, heading


def test_operator_starts_with_the_production_values(tmp_path):
    path = tmp_path / "broker-defaults.yaml"
    path.write_text(yaml.safe_dump(production_values.load()["brokerDefaults"]))
    flags = ["--manager=ns/release", "--broker-image=broker:1", f"--broker-defaults={path}"]
    parsed = settings.read(
        flags, {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "443"}
    )
    assert parsed.broker_defaults.backup["keep"] == 48


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("ANVILMQ_BACKUP_LOCATION", "s3://example-backups/production/shop"),
        ("ANVILMQ_BACKUP_SCHEDULE", "53 * * * *"),
        ("ANVILMQ_BACKUP_KEEP", "48"),
        ("ANVILMQ_RESTORE_FROM", "s3://example-backups/production/shop/"),
        ("ANVILMQ_RESTORE_HOLD", "1"),
        ("OPTIONAL_ANVILMQ_RESTORE_ALLOW_EMPTY", "1"),
    ],
)
async def test_production_values_configure_a_default_broker(tmp_path, name, value):
    async with running(tmp_path, **production_values.load()["brokerDefaults"]) as harness:
        await harness.set_broker()
        (container,) = harness.api.get("StatefulSet", "anvilmq")["spec"]["template"]["spec"][
            "containers"
        ]
    assert {"name": name, "value": value} in container["env"]


async def test_production_values_keep_the_restore_of_a_broker_on_the_previous_image(tmp_path):
    async with running(tmp_path, **production_values.load()["brokerDefaults"]) as harness:
        await harness.set_broker(image="broker:0.10.0")
        template = harness.api.get("StatefulSet", "anvilmq")["spec"]["template"]
        template["metadata"]["annotations"][POD_REVISION] = str(Revision.MANAGED_CLUSTERS.value)
        await harness.converge("Broker", "default")
        template = harness.api.get("StatefulSet", "anvilmq")["spec"]["template"]
    (container,) = template["spec"]["containers"]
    assert "ANVILMQ_RESTORE_FROM" in [variable["name"] for variable in container["env"]]


async def test_edit_of_a_template_takes_the_documented_number_of_reads(harness):
    await harness.broker_ready()
    for image in ("v1", "v2"):
        harness.api.forget()
        spec = {"steps": [{"name": "load", "job": {"pod": pod(image)}}]}
        await harness.apply("FlowTemplate", {"metadata": {"name": "example"}, "spec": spec})
        await harness.settle(within_s=2)
    assert len([call for call in harness.api.calls if not call.is_write]) == 9
