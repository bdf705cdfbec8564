"""Backups to SeaweedFS through the S3 API."""

import os
import tempfile
from types import SimpleNamespace

import pytest
from botocore.httpsession import URLLib3Session

from anvilmq_broker.backup.create import apply_retention, create_backup
from anvilmq_broker.backup.errors import BackupError
from anvilmq_broker.backup.restore import restore
from anvilmq_broker.backup.verify import verify
from tests.e2e.cli.commands import Commands
from tests.support import bundles, seaweedfs
from tests.support.broker_process import BrokerProcess, free_ports
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.seaweedfs import BUCKET
from tests.support.store_driver import StoreDriver, file_store


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    port, tls_port = free_ports(2)
    return SimpleNamespace(directory=tmp_path_factory.mktemp("s3"), port=port, tls_port=tls_port)


@pytest.fixture(scope="module", autouse=True)
def s3(server):
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        for name, value in seaweedfs.environment(server.port).items():
            patch.setenv(name, value)
        with seaweedfs.serve(server.directory, server.port, server.tls_port) as client:
            yield client


def create_database(directory, megabytes=0):
    driver = StoreDriver(lambda: file_store(directory, rng=SeededRandom()), FakeClock())
    for number in range(megabytes):
        driver.add(bundles.new_job(data=bytes([number]) * (1 << 20)))
    driver.store.stop()


def test_broker_uploads_a_multipart_backup_and_starts_from_it(s3, tmp_path):
    url = f"s3://{BUCKET}/shop/eu west"
    create_database(tmp_path / "data", megabytes=12)
    with BrokerProcess(tmp_path, settings={"ANVILMQ_BACKUP_LOCATION": url}) as broker:
        cli = Commands(broker.url, tmp_path)
        result = cli.run("admin", "backup")
        assert result.code == 0, result.err
    source = result.out.strip()
    assert s3.head_object(Bucket=BUCKET, Key=source.removeprefix(f"s3://{BUCKET}/"))[
        "ETag"
    ].endswith('-2"')
    assert cli.run("admin", "verify", source, "-o", "json").json["jobCount"] == 12
    broker.settings |= {"ANVILMQ_DATA_DIR": str(tmp_path / "new"), "ANVILMQ_RESTORE_FROM": url}
    with broker:
        info = cli.run("admin", "storage", "-o", "json").json
    assert (info["jobCount"], f"{url}/{info['lastBackupPath']}") == ("12", source)
    assert seaweedfs.SECRET_KEY not in broker.log.read_text()


def test_truncated_object_is_rejected(s3, tmp_path):
    create_database(tmp_path)
    key = create_backup(tmp_path, f"s3://{BUCKET}", now_ms=1).name + ".db"
    s3.put_object(
        Bucket=BUCKET, Key=key, Body=s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()[:-1]
    )
    with pytest.raises(BackupError, match="is truncated"):
        restore(f"s3://{BUCKET}/{key}", tmp_path / "new", now_ms=2, rng=SeededRandom())
    assert not (tmp_path / "new").exists()


def test_verify_downloads_into_the_temporary_directory_and_leaves_nothing(tmp_path, monkeypatch):
    create_database(tmp_path)
    url, temporary, seen = f"s3://{BUCKET}/download", tmp_path / "temporary", set()
    size = create_backup(tmp_path, url, now_ms=1).size_bytes
    temporary.mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    monkeypatch.setattr(tempfile, "tempdir", None)  # Python caches the directory.
    verify(url, lambda _: seen.update(path.stat().st_size for path in temporary.iterdir()))
    assert size in seen
    assert list(temporary.iterdir()) == []


def test_retention_stays_within_its_prefix(s3, tmp_path):
    create_database(tmp_path)
    keys = []
    for now_ms, prefix in enumerate(["keep", "keep-too", "keep/nested", "keep"]):
        latest = create_backup(tmp_path, f"s3://{BUCKET}/{prefix}", now_ms=now_ms, scheduled=True)
        keys += [f"{prefix}/{latest.name}.db", f"{prefix}/{latest.name}.json"]
    apply_retention(tmp_path, f"s3://{BUCKET}/keep/", latest, keep=1)
    assert {
        item["Key"] for item in s3.list_objects_v2(Bucket=BUCKET, Prefix="keep")["Contents"]
    } == set(keys[2:])


@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("missing/shop", "NoSuchBucket"),
        (f"{BUCKET}/empty", "contains no backups"),
        (f"{BUCKET}/a.db", "does not exist"),
    ],
)
def test_missing_backup_is_reported(path, message):
    with pytest.raises(BackupError, match=message):
        verify(f"s3://{path}")


def test_wrong_credentials_are_reported(tmp_path, monkeypatch):
    create_database(tmp_path)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "mistyped")
    with pytest.raises(BackupError, match=r"SignatureDoesNotMatch.*check the bucket"):
        create_backup(tmp_path, f"s3://{BUCKET}/shop", now_ms=1)


def test_private_ca_is_trusted_through_aws_ca_bundle(server, tmp_path, monkeypatch):
    create_database(tmp_path)
    url = f"s3://{BUCKET}/tls"
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"https://localhost:{server.tls_port}")
    with pytest.raises(BackupError, match="set AWS_CA_BUNDLE"):
        create_backup(tmp_path, url, now_ms=1)
    monkeypatch.setenv("AWS_CA_BUNDLE", str(server.directory / "ca.pem"))
    name = create_backup(tmp_path, url, now_ms=1).name
    assert verify(url).source == f"{url}/{name}.db"


@pytest.mark.parametrize(
    ("calculation", "header"), [("", "Content-MD5"), ("when_supported", "x-amz-checksum-crc32")]
)
def test_every_upload_has_the_checksum_that_object_lock_requires(
    s3, tmp_path, monkeypatch, calculation, header
):
    def record(session, request):
        if request.method == "PUT":
            uploads.append(
                {
                    name
                    for name in ("Content-MD5", "x-amz-checksum-crc32")
                    if name in request.headers
                }
            )
        return send(session, request)

    bucket, uploads, send = f"locked-{header.lower()}", [], URLLib3Session.send
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    retention = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    s3.put_object_lock_configuration(
        Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": retention}
    )
    create_database(tmp_path, megabytes=9)
    if calculation:
        monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", calculation)
    monkeypatch.setattr(URLLib3Session, "send", record)
    create_backup(tmp_path, f"s3://{bucket}", now_ms=1)
    # The database has two parts, and the manifest is one object.
    assert uploads == [{header}] * 3
