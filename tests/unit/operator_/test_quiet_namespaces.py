"""The manual's totals for quiet namespaces equal the requests of the operator's objects."""

import msgspec
import yaml

from anvilmq_manifests import quantities
from anvilmq_operator import model
from anvilmq_pods.handlers import MANAGED_POOL
from tests.support.quiet_namespaces import JOB_REQUESTS, QUOTA, ROOT, SECTION, VALUES
from tests.unit.operator_.builders import pod
from tests.unit.operator_.harness import make_scheduler, running


async def reserved(directory, values):
    """Return the CPU, memory and storage that a namespace with one scheduled pod reserves between
    runs.
    """
    async with running(directory, **values["brokerDefaults"]) as harness:
        runner = msgspec.convert(values["runnerDefaults"], model.RunnerDefaults)
        harness.ctx.settings = msgspec.structs.replace(harness.ctx.settings, runner_defaults=runner)
        await harness.broker_ready()
        await harness.apply("JobScheduler", make_scheduler(jobTemplate={"pod": pod("report")}))
        await harness.converge("WorkerPool", MANAGED_POOL)
        workloads = [
            item["spec"]
            for (kind, _, _), item in harness.api.objects.items()
            if kind in model.WORKLOADS
        ]
    parts = [
        container for spec in workloads for container in spec["template"]["spec"]["containers"]
    ]
    parts += [claim["spec"] for spec in workloads for claim in spec.get("volumeClaimTemplates", ())]
    return [
        sum(quantities.parse(part["resources"]["requests"].get(name, "0")) for part in parts)
        for name in ("cpu", "memory", "storage")
    ]


def documented(row):
    (line,) = (line for line in SECTION.splitlines() if line.startswith(f"| {row} |"))
    return [quantities.parse(cell.strip().replace(",", "")) for cell in line.split("|")[2:5]]


async def test_documented_totals_and_quota_follow_from_the_values(tmp_path):
    chart = ROOT / "charts" / "anvilmq"
    defaults, values = (
        yaml.safe_load(path.read_text()) for path in (chart / "values.yaml", VALUES)
    )
    cpu, memory, storage = await reserved(tmp_path, values)
    assert documented("One namespace") == [cpu, memory, storage]
    assert documented("60 namespaces") == [60 * cpu, 60 * memory, 60 * storage]
    assert documented("60 namespaces with the defaults") == [
        60 * one for one in await reserved(tmp_path, defaults)
    ]
    assert {name: quantities.parse(limit) for name, limit in QUOTA["spec"]["hard"].items()} == {
        "requests.cpu": cpu + quantities.parse(JOB_REQUESTS["cpu"]),
        "requests.memory": memory + quantities.parse(JOB_REQUESTS["memory"]),
        "requests.storage": storage,
        "pods": 3,
    }
