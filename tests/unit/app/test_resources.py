"""The default number of gateways follows the CPU count and the cgroup limits."""

import os

import pytest

from anvilmq_broker.app import resources, settings
from anvilmq_broker.app.resources import default_gateway_memory, default_gateways

V1 = "4:memory:/pod/broker\n2:cpu,cpuacct:/pod/broker\n1:name=systemd:/\n"


@pytest.mark.parametrize(("cpus", "gateways"), [(1, 1), (2, 1), (4, 3), (64, 4)])
def test_without_cgroups_one_cpu_is_left_for_the_engine(tmp_path, monkeypatch, cpus, gateways):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(cpus), raising=False)
    assert default_gateways(tmp_path) == gateways


@pytest.mark.parametrize(
    ("membership", "files", "gateways"),
    [
        ("0::/", {"cpu.max": "max 100000", "memory.max": "max"}, 4),
        ("0::/", {"cpu.max": "50000 100000"}, 1),
        ("0::/", {"cpu.max": "250000 100000"}, 2),
        ("0::/", {"memory.max": 128 << 20}, 1),
        ("0::/", {"cpu.max": "400000 100000", "memory.max": 768 << 20}, 2),
        ("0::/pod/broker", {"pod/cpu.max": "400000 100000", "pod/broker/cpu.max": "max 100000"}, 3),
        (
            V1,
            {
                "cpu/cpu.cfs_quota_us": -1,
                "cpu/cpu.cfs_period_us": 100000,
                "memory/memory.limit_in_bytes": 1 << 62,
            },
            4,
        ),
        (V1, {"cpu/cpu.cfs_quota_us": 300000, "cpu/cpu.cfs_period_us": 100000}, 2),
        (V1, {"memory/pod/broker/memory.limit_in_bytes": 1 << 30}, 3),
    ],
)
def test_tightest_cgroup_limit_applies_on_a_large_node(
    tmp_path, monkeypatch, membership, files, gateways
):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(64), raising=False)
    write_cgroup(tmp_path, membership, files)
    assert default_gateways(tmp_path) == gateways


@pytest.mark.parametrize(
    ("limit", "gateways", "mib"),
    [
        ("max", 1, 256),
        ((1 << 63) - 4096, 1, 256),
        (128 << 20, 1, 256),
        (768 << 20, 2, 256),
        (4 << 30, 3, 1024),
    ],
)
def test_gateways_share_the_memory_limit(tmp_path, limit, gateways, mib):
    write_cgroup(tmp_path, "0::/", {"memory.max": limit})
    assert default_gateway_memory(gateways, tmp_path) == mib << 20


@pytest.mark.parametrize(
    ("flags", "variable", "mib"),
    [([], "", 512), ([], "256MiB", 256), (["--gateway-memory=1GiB"], "", 1024)],
)
def test_gateway_memory_follows_the_gateway_count_unless_it_is_set(
    monkeypatch, flags, variable, mib
):
    monkeypatch.setattr(resources, "_memory_limit", lambda _: 4 << 30)
    environ = {"ANVILMQ_AUTH": "none", "ANVILMQ_GATEWAYS": "6", "ANVILMQ_GATEWAY_MEMORY": variable}
    assert settings.read(flags, environ).gateway_memory == mib << 20


def write_cgroup(root, membership, files):
    contents = {"proc/self/cgroup": membership} | {
        f"sys/fs/cgroup/{name}": f"{text}\n" for name, text in files.items()
    }
    for name, text in contents.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
