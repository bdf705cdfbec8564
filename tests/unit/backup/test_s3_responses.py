"""The S3 location, against a local server that gives one fixed response."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from structlog.testing import capture_logs

from anvilmq_broker.backup.locations.s3 import S3Location
from anvilmq_broker.domain.messages import storage
from tests.unit.backup.file_rig import FileRig


class Handler(BaseHTTPRequestHandler):
    def respond(self):
        status, body = self.server.response
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    do_GET = do_DELETE = respond  # noqa: N815

    def log_message(self, *_):
        pass


@pytest.fixture
def server(monkeypatch, tmp_path):
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        settings = {
            "AWS_ENDPOINT_URL_S3": f"http://127.0.0.1:{server.server_port}",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": str(tmp_path / "absent"),
            "AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "absent"),
            "AWS_MAX_ATTEMPTS": "1",
            "no_proxy": "127.0.0.1",
        }
        for name, value in settings.items():
            monkeypatch.setenv(name, value)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture
def location(server):
    location = S3Location("s3://backups/shop")
    yield location
    location._client.close()


def listing(fields):
    return f"<ListBucketResult><Name>backups</Name>{fields}</ListBucketResult>"


@pytest.mark.parametrize(
    "body",
    [
        "",
        "OK",
        "<html><body>Sign in</body></html>",
        "<!doctype html><p>Sign in",
        "<ListAllMyBucketsResult><Buckets/></ListAllMyBucketsResult>",
        listing("<IsTruncated>true</IsTruncated>"),
    ],
)
def test_response_that_is_not_a_complete_listing_is_an_error(server, location, body):
    server.response = (200, body)
    with pytest.raises(OSError, match=r"check the .*endpoint"):
        location.file_names()


@pytest.mark.parametrize("fields", ["", "<IsTruncated>false</IsTruncated>"])
def test_empty_bucket_has_no_files(server, location, fields):
    server.response = (200, listing(fields))
    assert location.file_names() == []


@pytest.mark.parametrize(
    "body",
    [
        "<ListBucketResult></ListBucketResult>",
        '<?xml version="1.0"?>\n<ListBucketResult xmlns="s3"/>',
    ],
)
def test_server_may_omit_every_field_of_an_empty_listing(server, location, body):
    server.response = (200, body)
    assert location.file_names() == []


def test_refusal_of_a_proxy_names_its_status_and_the_proxy(server, location, monkeypatch):
    server.response = (403, "<html><body>Access denied</body></html>")
    monkeypatch.setenv("HTTPS_PROXY", location._client.meta.endpoint_url)
    with pytest.raises(OSError, match=r"got HTTP status 403.*; check the proxy"):
        location.file_names()


def test_deleting_a_missing_object_succeeds(server, location):
    server.response = (404, "<Error><Code>NoSuchKey</Code></Error>")
    location.delete("a.json")


def test_deleting_from_a_missing_bucket_fails(server, location):
    server.response = (404, "<Error><Code>NoSuchBucket</Code></Error>")
    with pytest.raises(OSError, match="NoSuchBucket"):
        location.delete("a.json")


@pytest.mark.parametrize(
    ("status", "code", "needs_restart"),
    [(403, "InvalidAccessKeyId", True), (400, "ExpiredToken", True), (404, "NoSuchBucket", False)],
)
@pytest.mark.thorough
async def test_backup_with_refused_keys_says_that_new_ones_need_a_restart(
    server, tmp_path, status, code, needs_restart
):
    server.response = (status, f"<Error><Code>{code}</Code></Error>")
    async with FileRig(tmp_path / "data", location="s3://backups/shop") as rig:
        call = await rig.begin(storage.CreateBackup())
        await rig.finish_task()
        message = (await call).message
    assert code in message
    assert ("restart the broker" in message) == needs_restart


@pytest.mark.thorough
async def test_unusable_bucket_is_logged_at_startup_without_a_schedule(server, tmp_path):
    server.response = (404, "<Error><Code>NoSuchBucket</Code></Error>")
    with capture_logs() as logs:
        async with FileRig(tmp_path / "data", location="s3://backups/shop") as rig:
            info = await rig.finish_listing()
    (entry,) = [entry for entry in logs if entry["event"] == "backup_location_unusable"]
    assert "NoSuchBucket" in entry["text"]
    assert info.last_backup_error == ""


@pytest.mark.thorough
async def test_empty_bucket_gets_no_backup_without_a_schedule(server, tmp_path):
    server.response = (200, listing(""))
    async with FileRig(tmp_path / "data", location="s3://backups/shop") as rig:
        assert (await rig.finish_listing()).operation == ""
