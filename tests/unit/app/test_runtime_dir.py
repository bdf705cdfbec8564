"""The folder of the engine's socket, and what killed brokers leave behind."""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

from anvilmq_broker.app.runtime_dir import LOCK_FILE, PREFIX, runtime_dir


def test_the_folder_is_of_this_user_alone_and_gone_in_the_end(tmp_path: Path) -> None:
    with runtime_dir([tmp_path / "missing", tmp_path]) as directory:
        assert directory.parent == tmp_path
        assert directory.stat().st_mode & 0o777 == 0o700
    assert list(tmp_path.iterdir()) == []


def test_what_a_killed_broker_has_left_is_removed_by_the_next(tmp_path: Path) -> None:
    left = tmp_path / f"{PREFIX}left"
    left.mkdir()
    (left / LOCK_FILE).touch()
    (left / "engine.sock").touch()
    with runtime_dir([tmp_path]) as directory:
        assert list(tmp_path.iterdir()) == [directory]


def test_the_folder_of_a_broker_that_lives_and_folders_of_others_stay(tmp_path: Path) -> None:
    (tmp_path / f"{PREFIX}notes").mkdir()
    with runtime_dir([tmp_path]) as first:
        with runtime_dir([tmp_path]):
            assert (first / LOCK_FILE).exists()
        assert (first / LOCK_FILE).exists()
    assert [path.name for path in tmp_path.iterdir()] == [f"{PREFIX}notes"]


def test_a_lock_that_somebody_else_holds_keeps_its_folder(tmp_path: Path) -> None:
    held = tmp_path / f"{PREFIX}held"
    held.mkdir()
    lock = os.open(held / LOCK_FILE, os.O_RDWR | os.O_CREAT)
    fcntl.flock(lock, fcntl.LOCK_EX)
    with runtime_dir([tmp_path]):
        pass
    assert held.exists()
    os.close(lock)


def test_a_path_too_long_for_a_socket_is_left_aside(tmp_path: Path) -> None:
    long = tmp_path / ("x" * 100)
    long.mkdir()
    with runtime_dir([long, tmp_path]) as directory:
        assert directory.parent == tmp_path
