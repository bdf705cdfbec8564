"""Locking, file system checks and free space of the data directory."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.store.db.libsql import volume
from tests.unit.store.conftest import OpenStore

HOLDER = """
import sys
from pathlib import Path
from anvilmq_broker.store.db.libsql.volume import Lock
lock = Lock(Path(sys.argv[1]), 0)
print("held", flush=True)
sys.stdin.read()
"""
MOUNTS = """\
22 27 0:21 / /proc rw,relatime - proc proc rw
27 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
30 27 0:30 / /srv rw - nfs4 server:/export rw
31 30 8:1 / /srv/disk rw - xfs /dev/sda1 rw
32 27 0:31 / /run rw - tmpfs tmpfs rw
33 27 0:32 / /mnt/a\\040b\\011c rw - fuse.sshfs me@there rw
34 27 0:33 / /over rw - ext4 /dev/sdb1 rw
35 34 0:34 / /over rw - cifs //server/share rw
malformed line
"""


@contextmanager
def held_by_another_process(data_dir: Path) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, "-c", HOLDER, str(data_dir)]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "held\n"
        try:
            yield process
        finally:
            process.kill()


def test_lock_error_names_the_holder(tmp_path: Path) -> None:
    with held_by_another_process(tmp_path) as process, pytest.raises(StartupError) as caught:
        volume.Lock(tmp_path, 0)
    assert caught.value.reason == "data_folder_in_use"
    assert f"process {process.pid} on {os.uname().nodename}" in caught.value.message
    assert "ANVILMQ_LOCK_WAIT" in caught.value.message


def test_lock_is_released_when_its_holder_is_killed(tmp_path: Path) -> None:
    with held_by_another_process(tmp_path) as process:
        process.send_signal(signal.SIGKILL)
        process.wait()
        volume.Lock(tmp_path, 0).close()


def test_waiting_succeeds_when_the_holder_exits(tmp_path: Path) -> None:
    waits: list[float] = []
    with held_by_another_process(tmp_path) as process:

        def wait(seconds: float) -> None:
            waits.append(seconds)
            process.kill()
            process.wait()

        volume.Lock(tmp_path, 60, sleep=wait).close()
    assert len(waits) == 1


def test_waiting_for_the_lock_times_out(tmp_path: Path) -> None:
    held = volume.Lock(tmp_path, 0)
    passed = 0.0

    def wait(seconds: float) -> None:
        nonlocal passed
        passed += seconds

    with pytest.raises(StartupError):
        volume.Lock(tmp_path, 2, sleep=wait, monotonic=lambda: passed)
    assert passed == pytest.approx(2, abs=0.2)
    held.close()


def test_lock_can_be_closed_twice_and_reacquired(tmp_path: Path) -> None:
    for _ in range(2):
        lock = volume.Lock(tmp_path, 0)
        lock.close()
        lock.close()


def test_second_store_starts_only_after_the_first_stops(open_store: OpenStore) -> None:
    first, second = open_store(), open_store()
    first.start()
    with pytest.raises(StartupError, match=f"process {os.getpid()}"):
        second.start()
    first.stop()
    second.start()


def test_child_processes_do_not_inherit_the_lock(tmp_path: Path) -> None:
    lock = volume.Lock(tmp_path, 0)
    command = [sys.executable, "-c", "print('up', flush=True); input()"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, close_fds=False) as child:
        assert child.stdout is not None
        assert child.stdout.readline() == "up\n"
        lock.close()
        volume.Lock(tmp_path, 0).close()
        child.kill()


def test_database_directory_is_private(tmp_path: Path) -> None:
    volume.prepare(tmp_path / "a" / "b")
    assert (tmp_path / "a" / "b" / "db").stat().st_mode & 0o777 == 0o700
    volume.prepare(tmp_path / "a" / "b")


def test_failure_to_create_the_directory_is_reported(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("in the way")
    with pytest.raises(StartupError, match="set ANVILMQ_DATA_DIR") as caught:
        volume.prepare(tmp_path / "file" / "data")
    assert caught.value.reason == "data_folder_unusable"


def test_unwritable_directory_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Fake the permission check, because root can write anywhere.
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(StartupError, match="is not writable by user") as caught:
        volume.prepare(tmp_path)
    assert caught.value.reason == "data_folder_unusable"


def test_failure_to_create_the_lock_file_is_reported(tmp_path: Path) -> None:
    (tmp_path / volume.LOCK_FILE).mkdir()
    with pytest.raises(StartupError, match="cannot create") as caught:
        volume.Lock(tmp_path, 0)
    assert caught.value.reason == "data_folder_unusable"


@pytest.mark.parametrize("path", ["/var/lib/anvilmq", "/srv/disk/data", "/srvx"])
def test_local_file_system_is_accepted(path: str) -> None:
    assert volume.check_mount(Path(path), "", MOUNTS) is None


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/srv/data", "nfs4"),
        ("/srv", "nfs4"),
        ("/mnt/a b\tc/data", "fuse.sshfs"),
        ("/over/data", "cifs"),
    ],
)
def test_network_file_system_is_rejected_unless_allowed(path: str, kind: str) -> None:
    with pytest.raises(StartupError, match=f"ANVILMQ_ALLOW_FILESYSTEM={kind}") as caught:
        volume.check_mount(Path(path), "", MOUNTS)
    assert caught.value.reason == "file_system_unsafe"
    with pytest.raises(StartupError):
        volume.check_mount(Path(path), "other", MOUNTS)
    assert volume.check_mount(Path(path), kind, MOUNTS) is None


@pytest.mark.parametrize(
    "kind", ["nfs", "nfs4", "cifs", "smb3", "fuse", "fuse.new", "9p", "ceph", "glusterfs", "lustre"]
)
def test_unreliable_file_system_types_are_rejected(kind: str) -> None:
    with pytest.raises(StartupError):
        volume.check_mount(Path("/data"), "", f"30 27 0:30 / / rw - {kind} what rw")


def test_tmpfs_produces_a_warning() -> None:
    assert "all data will be lost" in (volume.check_mount(Path("/run/anvilmq"), "", MOUNTS) or "")


def test_real_mountinfo_can_be_parsed(tmp_path: Path) -> None:
    volume.check_mount(tmp_path, "")


@pytest.mark.parametrize(
    ("total", "floor"),
    [(0, 128 << 20), (1 << 30, 128 << 20), (10 << 30, (10 << 30) // 20), (1 << 50, 2 << 30)],
)
def test_minimum_free_space_is_five_percent_within_limits(total: int, floor: int) -> None:
    assert volume.floor_bytes(total) == floor


def test_space_reports_free_and_total_bytes(tmp_path: Path) -> None:
    free, total = volume.space(tmp_path)
    assert 0 < free < total


def test_ballast_allocates_disk_blocks_until_dropped(tmp_path: Path) -> None:
    ballast = volume.Ballast(tmp_path, 1 << 20)
    ballast.create()
    ballast.create()
    assert (tmp_path / volume.BALLAST_FILE).stat().st_blocks * 512 >= 1 << 20
    assert ballast.drop()
    assert not ballast.drop()


def test_zero_size_disables_the_ballast(tmp_path: Path) -> None:
    volume.Ballast(tmp_path, 0).create()
    assert list(tmp_path.iterdir()) == []


def test_oversized_ballast_leaves_no_file(tmp_path: Path) -> None:
    volume.Ballast(tmp_path, 1 << 60).create()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("allowed", ["nfs4,cifs", "cifs, nfs4"])
def test_allowed_file_systems_are_a_comma_separated_list(allowed):
    assert volume.check_mount(Path("/srv/data"), allowed, MOUNTS) is None
    with pytest.raises(StartupError):
        volume.check_mount(Path("/data"), allowed, "30 27 0:30 / / rw - nfs server rw")


def test_ballast_is_allocated_without_posix_fallocate(tmp_path, monkeypatch):
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    volume.Ballast(tmp_path, 1 << 20).create()
    assert (tmp_path / volume.BALLAST_FILE).stat().st_size == 1 << 20
