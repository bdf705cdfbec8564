"""A local run leaves nothing behind, however it ends, and keeps its steps away from this machine's
files.
"""

import asyncio
import json
import re
import signal
import stat

import pytest

from anvilmq import errors
from anvilmq_local.engine import connection
from anvilmq_local.engine.archives import Files
from tests.e2e.docs import readme, snippets
from tests.support.manifests import container, env, resource, step, template, write
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(900)
WORKSPACE = {"size": "1Gi"}
SLEEPER = "trap exit TERM; echo started; sleep 600 & wait"


def test_readme_manifests_run_unchanged(laptop):
    (laptop.directory / "a.yaml").write_text(readme.SCHEDULE)
    (laptop.directory / "b.yaml").write_text(readme.PIPELINE)
    schedule, pipeline = laptop.start("try", "a.yaml"), laptop.start("try", "b.yaml")
    assert schedule.wait() == 0, schedule.err
    assert "hello | Hello from AnvilMQ" in schedule.err
    assert pipeline.wait() == 0, pipeline.err
    # The times and the engine depend on the machine.
    expected = re.sub(
        r"Podman …|\d+s$", "…", readme.output_of("anvilmq try count.yaml"), flags=re.MULTILINE
    )
    assert snippets.matches(expected, (pipeline.err + pipeline.out).strip()), pipeline.err
    assert laptop.owners() == set()


def test_ctrl_c_cancels_the_run_and_lets_it_clean_up(laptop):
    write(
        laptop.directory,
        template(
            step("work", SLEEPER), workspace=WORKSPACE, **{"finally": [step("tidy", "echo ok")]}
        ),
    )
    command = laptop.start("try", "pipeline.yaml")
    command.wait_for("work | started")
    (owner,) = laptop.owners()
    command.process.send_signal(signal.SIGINT)
    assert command.wait() == 130
    assert "tidy | ok" in command.err
    assert laptop.objects(owner) == []


def test_second_ctrl_c_stops_without_the_grace_period_or_the_clean_up(laptop):
    sidecar = container("sleep 600", "proxy", restartPolicy="Always")
    spec = {"terminationGracePeriodSeconds": 600, "initContainers": [sidecar]}
    stubborn = step(
        "work", "trap 'echo stopping' TERM; echo started; while true; do sleep 0.1; done", spec=spec
    )
    write(
        laptop.directory,
        template(stubborn, workspace=WORKSPACE, **{"finally": [step("tidy", "echo ok")]}),
    )
    command = laptop.start("try", "pipeline.yaml")
    command.wait_for("started")
    (owner,) = laptop.owners()
    command.process.send_signal(signal.SIGINT)
    command.wait_for("[main] stopping")
    command.process.send_signal(signal.SIGINT)
    assert command.wait() == 130
    assert "tidy |" not in command.err
    assert laptop.objects(owner) == []


@pytest.mark.thorough
def test_next_start_removes_what_a_killed_command_left_and_spares_a_running_one(laptop):
    write(laptop.directory, template(step("work", SLEEPER), workspace=WORKSPACE))
    write(laptop.directory, template(step("quick")), name="quick.yaml")
    killed = laptop.start("try", "pipeline.yaml")
    killed.wait_for("work | started")
    (dead,) = laptop.owners()
    running = laptop.start("try", "pipeline.yaml")
    running.wait_for("work | started")
    (alive,) = laptop.owners() - {dead}
    killed.process.kill()
    killed.wait()
    assert len(laptop.objects(dead)) == 4
    laptop.run("try", "quick.yaml")
    assert laptop.objects(dead) == []
    assert len(laptop.objects(alive)) == 4
    assert running.process.poll() is None


def test_step_cannot_reach_the_host_through_a_link_and_the_failed_workspace_is_kept(laptop):
    (laptop.directory / "private").write_text("the host's file")
    mounts = {
        "volumeMounts": [
            {"name": "anvilmq-workspace", "mountPath": "/data", "subPathExpr": "$(PART)"}
        ]
    }
    mounts["env"] = env(PART="$(item)")
    parts = ["absolute", "absolute/private", "relative/etc", "missing", "../files"]
    links = f"cd /workspace; ln -s {laptop.directory} absolute; ln -s ../../../../../../../../.. relative; ln -s no missing"
    steps = [
        step("link", links),
        step("read", "echo reached", main=mounts, forEach=parts, dependsOn=["link"]),
    ]
    write(laptop.directory, template(*steps, workspace=WORKSPACE))
    command = laptop.run("try", "pipeline.yaml", code=1)
    assert "reached" not in command.err
    assert len(re.findall(r"read\.\d +\| error: .* cannot mount its subPath", command.err)) == 5
    volume = re.search(r"kept the workspace in the volume (\S+)", command.err)[1]
    listing = laptop.engine(
        "run", "--rm", "-v", f"{volume}:/volume", "-w", "/volume/files", "busybox:1.37", "ls"
    )
    assert listing.split() == ["absolute", "missing", "relative"]

    # An engine on another machine has to be asked about the links.
    holder = laptop.engine("create", "-v", f"{volume}:/volume", "busybox:1.37").strip()
    types = asyncio.run(
        file_types(holder, "files", "files/absolute", "files/relative", "files/missing", "files/no")
    )
    laptop.engine("rm", holder)
    laptop.engine("volume", "rm", volume)
    assert types == [stat.S_IFDIR, stat.S_IFLNK, stat.S_IFLNK, stat.S_IFLNK, None]


async def file_types(container_id, *paths):
    async with connection.connect(None) as engine:
        return [await Files(engine, container_id).file_type(f"/volume/{path}") for path in paths]


def test_items_mount_their_own_directories_at_once_and_a_claim_is_a_local_directory(laptop):
    (laptop.directory / "data").mkdir()
    mounts = [
        {"name": "anvilmq-workspace", "mountPath": "/own", "subPathExpr": "parts/$(PART)"},
        {"name": "archive", "mountPath": "/archive"},
    ]
    claim = {"volumes": [{"name": "archive", "persistentVolumeClaim": {"claimName": "shop"}}]}
    main = {
        "image": "registry.example.com/shop:1",
        "env": env(PART="$(item)"),
        "volumeMounts": mounts,
    }
    script = "touch /own/$PART /archive/$PART; until [ -e /archive/a -a -e /archive/b ]; do sleep 0.1; done"
    listing = step("list", "cd /workspace; echo */*/* > /dev/termination-log", dependsOn=["part"])
    write(
        laptop.directory,
        template(
            step("part", script, main=main, spec=claim, forEach=["a", "b"]),
            listing,
            workspace=WORKSPACE,
        ),
    )
    options = ("--volume", "archive=data", "--image", "registry.example.com/shop=busybox:1.37")
    assert json.loads(laptop.run("try", "pipeline.yaml", *options).out) == {
        "list": "parts/a/a parts/b/b"
    }


def test_missing_image_fails_the_run_even_in_an_optional_step(laptop):
    write(
        laptop.directory,
        template(step("a", main={"image": "absent:1", "imagePullPolicy": "Never"}, optional=True)),
    )
    assert "--image absent:1=NEW" in laptop.run("try", "pipeline.yaml", code=1).err


@pytest.mark.thorough
def test_dev_keeps_a_failed_run_and_its_workspace_for_a_retry_with_the_corrected_step(laptop):
    def save(filename):
        steps = [
            step("write", "echo 7 > /workspace/rows"),
            step("read", f"cat /workspace/{filename} > /dev/termination-log", dependsOn=["write"]),
        ]
        flow = {"templateRef": {"name": "pipeline"}}
        manifests = [
            resource("FlowRun", "once", **flow),
            resource("JobScheduler", "often", everySeconds=1, flow=flow),
        ]
        write(
            laptop.directory,
            template(*steps, workspace=WORKSPACE, updatePolicy="NewRuns"),
            *manifests,
        )

    def workspaces():
        return laptop.engine(
            "volume", "ls", "--quiet", f"--filter=label=anvilmq.io/workspace={flow_id}"
        ).split()

    save("misspelled")
    with laptop.dev("-f", "pipeline.yaml", "--data", "data") as (command, app):
        flow_id = re.search(r"as flow (\w+)", command.err)[1]
        with pytest.raises(errors.JobFailed, match="step 'read' failed"):
            app.handle(flow_id).result_sync(timeout="4m")
    assert len(workspaces()) == 1
    save("rows")
    with laptop.dev("-f", "pipeline.yaml", "--data", "data") as (command, app):
        url = re.search(r"broker +(\S+)", command.out)[1]
        laptop.run("flow", "retry", flow_id, "--url", url)
        assert app.handle(flow_id).result_sync(timeout="4m") == {"read": 7}
        assert laptop.run("flow", "list", "-o", "name", "--url", url).out.split() == [flow_id]
        wait_until(workspaces, [], timeout=120, interval=1)
