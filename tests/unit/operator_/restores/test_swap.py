"""The restore pod's script finishes its swap after a crash at any step, and never repeats it."""

import itertools
import math
from pathlib import Path

import pytest

from anvilmq_broker.backup.restore import has_data
from anvilmq_broker.store.db.libsql import volume
from anvilmq_operator import restore_script as script


class Crash(BaseException):
    pass


def write_database(directory, text):
    (directory / "db").mkdir(parents=True)
    for name in ("db/anvilmq.db", "last-backup.json"):
        (directory / name).write_text(text)


def contents(directory):
    return [(directory / name).read_text() for name in ("db/anvilmq.db", "last-backup.json")]


@pytest.mark.parametrize("source", ["/backups/a.db", "replaced/r0"])
def test_crash_at_each_step_gives_the_new_database_and_keeps_the_old_one(
    tmp_path, monkeypatch, source
):
    def run_admin(command, *arguments):
        if command == "restore":
            write_database(Path(arguments[2]), "new")

    def flush(_directory):
        if next(steps) == crash_step:
            raise Crash

    monkeypatch.setattr(script, "_run_admin", run_admin)
    monkeypatch.setattr(script, "_prepare_replaced", lambda *_, hold: None)
    monkeypatch.setattr(script, "_flush", flush)
    for crash_step in range(12):
        steps = itertools.count()
        data = tmp_path / str(crash_step)
        kept = data / "replaced/r1"
        write_database(data, "old")
        write_database(data / "replaced/r0", "new")
        (data / "check.needed").touch()

        with pytest.raises(Crash):
            script.restore(data, source, kept, hold=False, lock_wait_s=0)
        # A broker that started now would neither create a database nor restore the newest backup.
        assert has_data(data)
        script.restore(data, source, kept, hold=False, lock_wait_s=0)

        assert contents(data) == ["new", "new"]
        assert contents(kept) == ["old", "old"]
        assert not (data / "check.needed").exists()
        (data / "db/anvilmq.db").write_text("served")
        script.restore(data, source, kept, hold=False, lock_wait_s=0)
        assert contents(data) == ["served", "new"]
        assert "replaced/r1" in volume.replaced_databases(data)


def test_directory_of_a_running_broker_is_left_alone(tmp_path):
    lock = volume.Lock(tmp_path, 0)
    with pytest.raises(script.Refused, match="another process is using"):
        script.restore(tmp_path, "a.db", tmp_path / "replaced/r1", hold=False, lock_wait_s=0)
    lock.close()
    assert [path.name for path in tmp_path.iterdir()] == ["broker.lock"]


def install_broker_command(tmp_path, monkeypatch, body):
    """Create a replaced database, and an `anvilmq-broker` command that runs the script `body`."""
    command = tmp_path / "anvilmq-broker"
    command.write_text(f"#!/bin/sh\n{body}\n")
    command.chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(script, "_run_admin", lambda *_: None)
    write_database(tmp_path, "current")
    write_database(tmp_path / "replaced/r0", "previous")


def test_replaced_database_that_cannot_be_prepared_is_refused(tmp_path, monkeypatch):
    body = """echo '{"reason": "Any", "message": "the disk is full"}' >&2; exit 78"""
    install_broker_command(tmp_path, monkeypatch, body)
    with pytest.raises(script.Refused, match=r"^the disk is full$"):
        script.restore(tmp_path, "replaced/r0", tmp_path / "replaced/r1", hold=True, lock_wait_s=0)
    assert contents(tmp_path) == ["current", "current"]


def install_failing_cli(tmp_path, monkeypatch, *, failures, code=1):
    """Create an `anvilmq` command that fails a few times. Return the script's pauses."""
    command = tmp_path / "anvilmq"
    command.write_text(f"""#!/bin/sh
echo >> {tmp_path}/calls
if [ $(wc -l < {tmp_path}/calls) -le {failures} ]; then echo 'error: 503' >&2; exit {code}; fi
mkdir -p "$5/db" && echo -n new | tee "$5/db/anvilmq.db" > "$5/last-backup.json"
""")
    command.chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    pauses = []
    monkeypatch.setattr(script.time, "sleep", pauses.append)
    write_database(tmp_path, "current")
    return pauses


def test_download_is_repeated_while_the_bucket_is_unavailable(tmp_path, monkeypatch):
    pauses = install_failing_cli(tmp_path, monkeypatch, failures=3)
    script.restore(tmp_path, "s3://b/a.db", tmp_path / "replaced/r1", hold=False, lock_wait_s=0)
    assert contents(tmp_path) == ["new", "new"]
    assert pauses == [5, 15, 30]


@pytest.mark.parametrize(
    ("source", "code", "expected_pauses"),
    [("s3://b/a.db", 1, [5, 15, 30, 60]), ("s3://b/a.db", 2, []), ("/backups/a.db", 1, [])],
)
def test_lasting_failure_is_refused(tmp_path, monkeypatch, source, code, expected_pauses):
    pauses = install_failing_cli(tmp_path, monkeypatch, failures=99, code=code)
    with pytest.raises(script.Refused, match=r"^503$"):
        script.restore(tmp_path, source, tmp_path / "replaced/r1", hold=False, lock_wait_s=0)
    assert contents(tmp_path) == ["current", "current"]
    assert pauses == expected_pauses


def test_missing_replaced_database_is_refused(tmp_path):
    write_database(tmp_path, "current")
    with pytest.raises(script.Refused, match="replaced/r0 does not exist"):
        script.restore(tmp_path, "replaced/r0", tmp_path / "replaced/r1", hold=False, lock_wait_s=0)
    assert contents(tmp_path) == ["current", "current"]


def test_replaced_database_is_served_only_once_it_has_been_prepared(tmp_path, monkeypatch):
    body = f"[ -e {tmp_path}/crashed ] || {{ : > {tmp_path}/crashed; exit 1; }}"
    install_broker_command(tmp_path, monkeypatch, body)
    with pytest.raises(RuntimeError, match="exited with 1"):
        script.restore(tmp_path, "replaced/r0", tmp_path / "replaced/r1", hold=True, lock_wait_s=0)
    assert contents(tmp_path) == ["current", "current"]

    script.restore(tmp_path, "replaced/r0", tmp_path / "replaced/r1", hold=True, lock_wait_s=0)
    assert contents(tmp_path) == ["previous", "previous"]


def test_killed_command_is_a_crash_and_not_a_rejection(tmp_path, monkeypatch):
    install_failing_cli(tmp_path, monkeypatch, failures=0)
    (tmp_path / "anvilmq").write_text("#!/bin/sh\nkill -KILL $$\n")
    with pytest.raises(RuntimeError, match="killed by signal 9"):
        script.restore(tmp_path, "a.db", tmp_path / "replaced/r1", hold=False, lock_wait_s=0)
    assert contents(tmp_path) == ["current", "current"]


def test_restore_waits_for_a_broker_that_is_stopping(tmp_path, monkeypatch):
    def stop_broker(_seconds):
        seen.append(contents(tmp_path))
        lock.close()

    seen = []
    install_failing_cli(tmp_path, monkeypatch, failures=0)
    lock = volume.Lock(tmp_path, 0)
    monkeypatch.setattr(script.time, "sleep", stop_broker)
    script.restore(tmp_path, "a.db", tmp_path / "replaced/r1", hold=False, lock_wait_s=math.inf)
    assert seen == [["current", "current"]]
    assert contents(tmp_path) == ["new", "new"]
