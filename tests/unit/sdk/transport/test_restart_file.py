"""The file through which a job's command follows the restart grace period."""

import stat
import tempfile
from pathlib import Path

import pytest

from anvilmq._transport import restart_file
from tests.support.rules import rule


@pytest.fixture(autouse=True)
def temporary_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


@rule("1.24")
def test_command_that_changes_its_user_can_read_the_file_but_not_list_it():
    writer = restart_file.Writer()
    path = Path(writer.path)
    assert stat.filemode(path.stat().st_mode) == "-rw-r--r--"
    assert stat.filemode(path.parent.stat().st_mode) == "drwx--x--x"
    writer.remove()


def test_removal_leaves_nothing_behind(tmp_path):
    restart_file.Writer().remove()
    assert list(tmp_path.iterdir()) == []


def test_command_reads_both_times():
    writer = restart_file.Writer()
    writer.set_times(restart_file.Times(grace_until=5.0, outage_until=7.0))
    assert restart_file.Reader(writer.path).times() == (5.0, 7.0)
    writer.remove()
