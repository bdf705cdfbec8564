"""The storage RPCs on a store that has no file."""

import pytest

from tests.unit.gateway.samples import spec


async def test_storage_info_counts_rows(harness):
    await harness.call("AddJobBulk", jobs=[spec(), spec(idempotency_key="k")])
    info = await harness.call("GetStorageInfo")
    assert (info.job_count, info.receipt_count, info.event_count, info.database_bytes) == (
        2,
        1,
        2,
        0,
    )


@pytest.mark.parametrize("label", ["../up", "a/b", "two words", "line\n", "é", "x" * 64])
async def test_label_must_be_a_plain_name(harness, label):
    error = await harness.rejection("CreateBackup", label=label)
    assert error.reason == "INVALID_FIELD"
    assert harness.link.sent == []


@pytest.mark.parametrize("path", ["", "../other/a.db", "/etc/a.db", "a.json", "a.db\n"])
async def test_only_a_file_in_the_backup_location_can_be_verified(harness, path):
    error = await harness.rejection("VerifyBackup", path=path)
    assert error.reason == "INVALID_FIELD"
    assert harness.link.sent == []


@pytest.mark.parametrize("method", ["CreateBackup", "CompactStorage", "ListBackups"])
async def test_memory_store_has_nothing_to_copy(harness, method):
    assert (await harness.rejection(method)).reason == "STORE_UNSUPPORTED"


async def test_server_info_reports_maintenance_mode(harness):
    for enabled, reason in ((True, ""), (True, "new disk"), (False, "")):
        await harness.call("SetMaintenance", enabled=enabled, reason=reason)
        info = await harness.call("GetServerInfo")
        assert (info.maintenance, info.maintenance_reason) == (enabled, reason)
