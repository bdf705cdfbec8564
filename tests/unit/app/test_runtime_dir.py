"""Creation and cleanup of the directory that holds the engine's socket."""

import fcntl
import os
import tempfile
from pathlib import Path

import pytest

from anvilmq_broker.app.runtime_dir import LOCK_FILE, PREFIX, runtime_dir


@pytest.fixture
def tmp_path():
    """Override pytest's fixture, whose paths can be too long for a Unix socket."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        yield Path(directory)


def test_directory_is_private_and_removed_on_exit(tmp_path: Path) -> None:
    with runtime_dir([tmp_path / "missing", tmp_path]) as directory:
        assert directory.parent == tmp_path
        assert directory.stat().st_mode & 0o777 == 0o700
    assert list(tmp_path.iterdir()) == []


def test_stale_directory_is_removed_at_the_next_start(tmp_path: Path) -> None:
    left = tmp_path / f"{PREFIX}left"
    left.mkdir()
    (left / LOCK_FILE).touch()
    (left / "engine.sock").touch()
    with runtime_dir([tmp_path]) as directory:
        assert list(tmp_path.iterdir()) == [directory]


def test_live_and_unrelated_directories_are_kept(tmp_path: Path) -> None:
    (tmp_path / f"{PREFIX}notes").mkdir()
    with runtime_dir([tmp_path]) as first:
        with runtime_dir([tmp_path]):
            assert (first / LOCK_FILE).exists()
        assert (first / LOCK_FILE).exists()
    assert [path.name for path in tmp_path.iterdir()] == [f"{PREFIX}notes"]


def test_locked_directory_is_kept(tmp_path: Path) -> None:
    held = tmp_path / f"{PREFIX}held"
    held.mkdir()
    lock = os.open(held / LOCK_FILE, os.O_RDWR | os.O_CREAT)
    fcntl.flock(lock, fcntl.LOCK_EX)
    with runtime_dir([tmp_path]):
        pass
    assert held.exists()
    os.close(lock)


def test_path_too_long_for_a_socket_is_skipped(tmp_path: Path) -> None:
    long = tmp_path / ("x" * 100)
    long.mkdir()
    with runtime_dir([long, tmp_path]) as directory:
        assert directory.parent == tmp_path
