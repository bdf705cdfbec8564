"""The options and the mounts that depend on the engine, and a run under the rules of macOS."""

import asyncio
import json
import os
import tempfile
from pathlib import Path

import pytest

from anvilmq_local.engine import connection
from tests.e2e.local.commands import Laptop
from tests.support.manifests import step, template, write
from tools.cluster.settings import ROOT

pytestmark = pytest.mark.timeout(900)
SCRIPTS = {
    "apiVersion": "v1",
    "kind": "ConfigMap",
    "metadata": {"name": "scripts"},
    "data": {"run.sh": "echo ran"},
}


async def test_successful_run_prints_no_traceback_on_macos(tmp_path):
    environment = os.environ | {
        "PYTHONPATH": str(ROOT / "tests/support/other_platform"),
        "SIMULATED_PLATFORM": "darwin",
        # This also reports resources that were not closed.
        "PYTHONDEVMODE": "1",
    }
    write(tmp_path, template(step("greet", "echo hello", forEach=[1, 2, 3])))
    async with connection.connect(None) as engine:
        with Laptop(tmp_path, environment) as laptop:
            command = await asyncio.to_thread(
                laptop.run, "try", "pipeline.yaml", "--engine", engine.address
            )
    assert "Traceback" not in command.err


def test_volumes_have_the_layout_of_the_kubelet(laptop):
    mounts = [
        {"name": "scripts", "mountPath": "/scripts"},
        {"name": "scripts", "mountPath": "/one.sh", "subPath": "run.sh"},
        {"name": "scratch", "mountPath": "/etc"},
    ]
    volumes = [
        {"name": "scripts", "configMap": {"name": "scripts"}},
        {"name": "scratch", "emptyDir": {}},
    ]
    script = """{
        echo "link=$(readlink /scripts/run.sh)"
        echo "through_link=$(sh /scripts/run.sh)"
        echo "sub_path=$(sh /one.sh)"
        echo "image_files=$(find /etc -name group)"
    } > /dev/termination-log"""
    look = step(
        "look",
        script,
        main={"volumeMounts": mounts},
        spec={"volumes": volumes},
        job={"resultFrom": "Fields"},
    )
    write(laptop.directory, template(look), SCRIPTS)
    result = json.loads(laptop.run("try", "pipeline.yaml").out)["look"]
    assert result == {
        "link": "..data/run.sh",
        "through_link": "ran",
        "sub_path": "ran",
        "image_files": "",
    }


def test_options_choose_the_network_the_image_and_the_fields(laptop):
    main = {
        "imagePullPolicy": "Always",
        "lifecycle": {"postStart": {"exec": {"command": ["false"]}}},
    }
    script = "grep -c eth /proc/net/dev > /dev/termination-log || true"
    main["volumeMounts"] = [{"name": "share", "mountPath": "/share"}]
    spec = {"volumes": [{"name": "share", "nfs": {"server": "files.invalid", "path": "/"}}]}
    write(
        laptop.directory,
        template(step("interfaces", f"touch /share/new; {script}", main=main, spec=spec)),
    )
    architecture = laptop.engine(
        "image", "inspect", "--format={{.Architecture}}", "busybox:1.37"
    ).strip()
    options = (
        "--network=none",
        "--pull=never",
        f"--platform=linux/{architecture}",
        "--ignore-field=postStart",
    )
    command = laptop.run("try", "pipeline.yaml", *options, "--ignore-field=nfs")
    assert json.loads(command.out) == {"interfaces": 0}
    assert "pulling" not in command.err


async def describe_engine():
    """Return whether the engine is rootless, and its address."""
    async with connection.connect(None) as engine:
        details = await engine.call(engine.api.info)
        return "name=rootless" in (details["SecurityOptions"] or ()), engine.address


def test_only_a_rootless_engine_warns_about_another_user_and_its_remedy_works(laptop):
    is_rootless, address = asyncio.run(describe_engine())
    # A rootless engine may have another user, who can at least reach the directory of its socket.
    parent = Path(address.removeprefix("unix://")).parent if is_rootless else laptop.directory
    main = {
        "securityContext": {"runAsUser": 1000},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    spec = {"volumes": [{"name": "data", "hostPath": {"path": "/data"}}]}
    write(laptop.directory, template(step("save", "touch /data/report", main=main, spec=spec)))
    with tempfile.TemporaryDirectory(dir=parent) as directory:
        Path(directory).chmod(0o555)
        denied = laptop.run("try", "pipeline.yaml", f"--volume=data={directory}", code=1)
        assert (f"run: chmod a+rwx {directory}" in denied.err) == is_rootless
        Path(directory).chmod(0o777)
        allowed = laptop.run("try", "pipeline.yaml", f"--volume=data={directory}")
        assert "chmod" not in allowed.err


def test_deadline_of_a_pod_fails_its_attempt(laptop):
    write(laptop.directory, template(step("slow", "sleep 600", spec={"activeDeadlineSeconds": 1})))
    assert (
        "longer than its spec.activeDeadlineSeconds of 1"
        in laptop.run("try", "pipeline.yaml", code=1).err
    )


def test_missing_image_is_not_called_a_removed_handler(laptop):
    write(laptop.directory, template(step("a", main={"image": "absent:1"}, optional=True)))
    command = laptop.run("try", "pipeline.yaml", "--pull=never", code=1)
    assert "does not have the image absent:1" in command.err
    assert "HandlerRemoved" not in command.err
