"""A Django project's Celery tasks run on a WorkerPool that scales from zero."""

import json
import shutil

import pytest

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import images, lifecycle, settings

pytestmark = [
    pytest.mark.deployed,
    pytest.mark.exclusive,
    pytest.mark.timeout(1_200),
    pytest.mark.thorough,
]

IMAGE = "e2e.local/celery-shop:e2e"
PACKAGES = settings.ROOT / "build/celery-packages"
"""The make target downloads these first, because the cluster's network may have no external route.
"""
DOCKERFILE = "ARG BASE\nFROM ${BASE}\nCOPY app /app\nENV PYTHONPATH=/app SHOP_DATA=/shop\n"
VOLUMES = [{"name": "shop", "persistentVolumeClaim": {"claimName": "shop"}}]
MOUNTS = [{"name": "shop", "mountPath": "/shop"}]


@pytest.fixture
def image(cluster, tmp_path):
    shutil.copytree(PACKAGES, tmp_path / "app")
    shutil.copytree(settings.ROOT / "tests/e2e/celery/shop", tmp_path / "app/shop")
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    engine = lifecycle.select_engine()
    engine.build("--tag", IMAGE, tmp_path, base=images.IMAGE)
    engine.load_into_node(IMAGE)
    return IMAGE


def program(name, image, *command):
    """Return a pod that runs one of the project's programs with the namespace's broker."""
    container = pools.container("", image=image, command=list(command), volumeMounts=MOUNTS)
    container["env"] = [
        {
            "name": f"ANVILMQ_{variable}",
            "valueFrom": {"secretKeyRef": {"name": "anvilmq-binding", "key": key}},
        }
        for variable, key in (("URL", "uri"), ("TOKEN", "token"))
    ]
    spec = {
        "restartPolicy": "Never",
        "enableServiceLinks": False,
        "containers": [container],
        "volumes": VOLUMES,
    }
    spec["securityContext"] = {"fsGroup": 65532}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def test_django_project_runs_on_a_pool_that_scales_from_zero(kubectl, image):
    storage = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": "shop"},
        "spec": storage,
    }
    pool = pools.pool(
        "celery",
        image=image,
        command=["anvilmq", "worker", "celery", "-A", "shop"],
        concurrency=2,
        replicas={"min": 0, "max": 1, "scaleDownSeconds": 5},
        resources=settings.POD_REQUESTS,
        podTemplate={
            "spec": {"containers": [{"name": "worker", "volumeMounts": MOUNTS}], "volumes": VOLUMES}
        },
    )
    kubectl.apply(claim, pool)

    with pools.connected(kubectl) as app:
        kubectl.wait_for_reason("workerpool/celery", "Idle")
        assert not pools.workers(kubectl, "celery")

        kubectl.apply(program("checkout", image, "python", "-m", "shop.checkout"))
        kubectl.wait("--for=jsonpath={.status.phase}=Succeeded", "pod/checkout", timeout=400)
        outcomes = json.loads(kubectl("logs", "checkout").splitlines()[-1])
        assert (outcomes["total"], outcomes["error"]) == (350, "ValueError('card declined')")
        wait_until(
            lambda: not pools.workers(kubectl, "celery"), "the pool is back at zero", timeout=240
        )

        def reminders():
            return {
                job.result
                for job in app.queue("celery").jobs_sync(
                    name="shop.tasks.remind", states=["completed"]
                )
            }

        kubectl.apply(
            program(
                "beat",
                image,
                "python",
                "-m",
                "celery",
                "-A",
                "shop",
                "beat",
                "--scheduler",
                "django",
            )
        )
        wait_until(
            lambda: reminders() == {"'settings'", "'database'"},
            "both schedules have run",
            timeout=300,
        )
        (event,) = kubectl.exec("pod/beat", "cat", "/shop/sentry").stdout.splitlines()
        assert json.loads(event)["contexts"]["trace"]["trace_id"] == outcomes["trace"]
