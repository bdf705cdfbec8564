"""Each engine runs a pod as Kubernetes does, in the cases where the engines' own behaviour
differs.
"""

import json

import pytest

from tests.support.manifests import container, step, template, write

pytestmark = pytest.mark.timeout(900)
SCRATCH = {"name": "scratch", "mountPath": "/scratch"}
PART = {"name": "scratch", "mountPath": "/part", "subPath": "part"}


def beside_sidecar(name, script, sidecar_script):
    """Build a step that mounts a subPath of a volume to which its running sidecar can write."""
    probe = {
        "exec": {"command": ["test", "-e", "/scratch/ready"]},
        "periodSeconds": 1,
        "failureThreshold": 120,
    }
    serve = f"trap exit TERM; cd /scratch; {sidecar_script}; touch ready; sleep 600 & wait"
    sidecar = container(
        serve, "sidecar", restartPolicy="Always", startupProbe=probe, volumeMounts=[SCRATCH]
    )
    spec = {"initContainers": [sidecar], "volumes": [{"name": "scratch", "emptyDir": {}}]}
    return step(name, script, main={"volumeMounts": [PART]}, spec=spec, optional=True)


def test_only_root_can_write_to_the_root_directory_without_capabilities(laptop):
    script = "if touch /new; then echo true; else echo false; fi > /dev/termination-log"
    dropped = {"capabilities": {"drop": ["ALL"]}}
    root = step("root", script, main={"securityContext": dropped})
    other = step("other", script, main={"securityContext": dropped | {"runAsUser": 1000}})
    write(laptop.directory, template(root, other))
    assert json.loads(laptop.run("try", "pipeline.yaml").out) == {"root": True, "other": False}


def test_sub_path_beside_a_sidecar_is_mounted_unless_it_is_a_link(laptop):
    names = "$(hostname; cat /etc/hosts /etc/resolv.conf)"
    serve = f'mkdir part; echo "{names}" > part/names; httpd -p 8080 -h part'
    fetch = f'wget -qO /part/fetched http://127.0.0.1:8080/names; test "$(cat /part/fetched)" = "{names}"'
    steps = [
        beside_sidecar(
            "shared", f"{fetch}; cmp /part/names /part/fetched; echo same network and files", serve
        ),
        beside_sidecar("linked", "echo reached", f"ln -s {laptop.directory} part"),
    ]
    write(laptop.directory, template(*steps))
    command = laptop.run("try", "pipeline.yaml")
    assert "same network and files" in command.err, command.err
    assert "cannot mount its subPath, because 'part' is a symbolic link" in command.err
    assert "reached" not in command.err


def test_termination_message_path_collects_an_unchanged_programs_output_file(laptop):
    script = """echo '["a.csv", "b.csv"]' > /tmp/files"""
    write(
        laptop.directory,
        template(step("list", script, main={"terminationMessagePath": "/tmp/files"})),
    )
    assert json.loads(laptop.run("try", "pipeline.yaml").out) == {"list": ["a.csv", "b.csv"]}


def test_memory_grows_after_a_kill(laptop):
    script = "dd if=/dev/zero of=/dev/null bs=40M count=1 && echo $LIMIT > /dev/termination-log"
    limit = {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}
    main = {
        "resources": {"limits": {"memory": "16Mi"}},
        "env": [{"name": "LIMIT", "valueFrom": limit}],
    }
    hungry = step("hungry", script, main=main)
    hungry["job"] |= {
        "memoryGrowth": {"factorPercent": 400, "max": "1Gi"},
        "backoff": {"delaySeconds": 0},
    }
    hungry["job"]["maxAttempts"] = 2
    write(laptop.directory, template(hungry))
    assert json.loads(laptop.run("try", "pipeline.yaml").out) == {"hungry": 64}
