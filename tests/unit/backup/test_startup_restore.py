"""The restore at a broker's start."""

from anvilmq_broker.engine.lifecycle.startup_restore import Request, restore_if_empty


def test_engine_process_does_not_open_the_location(tmp_path, monkeypatch):
    """Opening a bucket would load the S3 client into the engine for good."""
    monkeypatch.delattr("anvilmq_broker.backup.locations.urls.open_location")
    warnings = []
    request = Request(str(tmp_path), hold=True, allow_empty=True)
    restore_if_empty(tmp_path / "data", request, warnings.append)
    assert warnings == [f"starting with an empty database, because {tmp_path} has no backups"]


def warnings_of_a_restart(data_dir, *, allow_empty):
    (data_dir / "db").mkdir()
    (data_dir / "db" / "jobs.db").touch()
    warnings = []
    request = Request("/backups/", hold=True, allow_empty=allow_empty)
    restore_if_empty(data_dir, request, warnings.append)
    return warnings


def test_restart_with_an_optional_restore_logs_no_warning(tmp_path):
    """Every Broker that has backups gets this setting by default."""
    assert warnings_of_a_restart(tmp_path, allow_empty=True) == []


def test_restart_with_a_required_restore_warns_that_it_is_ignored(tmp_path):
    assert warnings_of_a_restart(tmp_path, allow_empty=False) == [
        f"ANVILMQ_RESTORE_FROM is ignored because {tmp_path} already contains data"
    ]
