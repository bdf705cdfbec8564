"""The default number of gateways follows the CPU count and the cgroup limits."""

import os

import pytest

from anvilmq_broker.app.resources import default_gateways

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
        ("0::/", {"cpu.max": "400000 100000", "memory.max": 512 << 20}, 2),
        ("0::/pod/broker", {"pod/cpu.max": "400000 100000", "pod/broker/cpu.max": "max 100000"}, 3),
        (V1, {"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 100000, "memory/memory.limit_in_bytes": 1 << 62}, 4),
        (V1, {"cpu/cpu.cfs_quota_us": 300000, "cpu/cpu.cfs_period_us": 100000}, 2),
        (V1, {"memory/pod/broker/memory.limit_in_bytes": 640 << 20}, 3),
    ],
)
def test_tightest_cgroup_limit_applies_on_a_large_node(tmp_path, monkeypatch, membership, files, gateways):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(64), raising=False)
    contents = {"proc/self/cgroup": membership} | {f"sys/fs/cgroup/{name}": f"{text}\n" for name, text in files.items()}
    for name, text in contents.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert default_gateways(tmp_path) == gateways
