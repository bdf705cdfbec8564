"""A real S3 server for tests, which listens on loopback and requires credentials."""

import json
import os
import shutil
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.support.broker_process import free_ports
from tests.support.certificates import self_signed
from tools.cluster.packages import install_from_conda

BUCKET = "backups"
ACCESS_KEY, SECRET_KEY = "test-access-key", "test-secret-key"
_PREFIX = Path.home() / ".cache/anvilmq/seaweedfs"
_START_TIMEOUT_S = 90


def find_binary() -> Path:
    """Return the path of `weed`, installing it from conda-forge if necessary."""
    if path := shutil.which("weed"):
        return Path(path)
    install_from_conda(_PREFIX, "seaweedfs=4.18")
    return _PREFIX / "bin/weed"


def environment(port: int) -> dict[str, str]:
    """Return AWS settings that select the test server and disable all other credential sources."""
    return {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "BOTO_CONFIG": os.devnull,
        "AWS_MAX_ATTEMPTS": "1",
        "no_proxy": "127.0.0.1,localhost",
    }


@contextmanager
def serve(directory: Path, port: int, tls_port: int, host: str = "127.0.0.1"):
    """Run a server with one empty bucket, and yield a boto3 client for it. Its TLS certificate is
    directory/ca.pem.
    """
    pair = self_signed("s3", "localhost")
    (directory / "ca.pem").write_bytes(pair.certificate)
    (directory / "key.pem").write_bytes(pair.key)
    identity = {
        "name": "test",
        "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
        "actions": ["Admin"],
    }
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    other_ports = "master.port master.port.grpc volume.port volume.port.grpc filer.port filer.port.grpc s3.port.grpc".split()
    command = [
        find_binary(),
        *"-logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none".split(),
        *"-s3 -s3.config=s3.json -s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock".split(),
        *"-master.volumeSizeLimitMB=64 -volume.max=32 -volume.minFreeSpace=0".split(),
        f"-s3.port={port}",
        f"-s3.ip.bind={host}",
        *f"-s3.port.https={tls_port} -s3.cert.file=ca.pem -s3.key.file=key.pem".split(),
        *(
            f"-{flag}={number}"
            for flag, number in zip(other_ports, free_ports(len(other_ports)), strict=True)
        ),
    ]
    log = directory / "server.log"
    with log.open("wb") as output:
        server = subprocess.Popen(
            command,
            cwd=directory,
            env={"HOME": str(directory), "AWS_EC2_METADATA_DISABLED": "true"},
            stdout=output,
            stderr=output,
        )
    try:
        client = boto3.Session(ACCESS_KEY, SECRET_KEY, region_name="us-east-1").client(
            "s3",
            endpoint_url=f"http://{host}:{port}",
            config=Config(proxies={}, retries={"max_attempts": 0}),
        )
        deadline = time.monotonic() + _START_TIMEOUT_S
        while not _is_writable(client):
            assert server.poll() is None, log.read_text()
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.2)
        yield client
    finally:
        server.kill()
        server.wait()


def _is_writable(client) -> bool:
    try:
        if not client.list_buckets()["Buckets"]:
            client.create_bucket(Bucket=BUCKET)
        client.put_object(Bucket=BUCKET, Key="ready", Body=b"ready")
    except BotoCoreError, ClientError:
        return False
    return True


if __name__ == "__main__":
    print(f"Using SeaweedFS from {find_binary()}")
