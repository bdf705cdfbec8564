"""Stores backups in S3-compatible storage. boto3 reads the endpoint and credentials from the usual
AWS settings.
"""

import base64
import gzip
import hashlib
import json
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import IO, Any, Final
from urllib.request import getproxies

import boto3
from boto3.exceptions import Boto3Error
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.credentials import AssumeRoleWithWebIdentityProvider
from botocore.exceptions import BotoCoreError, ClientError, NoCredentialsError, SSLError
from botocore.loaders import JSONFileLoader, Loader
from botocore.parsers import ResponseParserError
from botocore.session import Session

from anvilmq_broker.backup.errors import KeysError
from anvilmq_broker.backup.locations.base import Location
from anvilmq_broker.backup.progress import OnProgress, Progress

_CONFIG: Final = Config(connect_timeout=10, retries={"mode": "standard"})
# Many S3-compatible servers reject the optional checksums. Backups are read back and compared by
# SHA-256 instead. Unlike values in Config, these defaults yield to the environment and to the AWS
# configuration file.
_DEFAULTS: Final = {
    name: (name, f"AWS_{name.upper()}", "when_required", None)
    for name in ("request_checksum_calculation", "response_checksum_validation")
}
_HAS_LISTING_ELEMENT: Final = "HasListingElement"
_CREDENTIAL_ERROR_CODES: Final = (
    "AccessDenied",
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidToken",
    "SignatureDoesNotMatch",
)


class S3Location(Location):
    """The objects directly under a prefix of a bucket."""

    def __init__(self, url: str) -> None:
        self.url = url.rstrip("/")
        self._bucket, _, self._prefix = f"{self.url}/".removeprefix("s3://").partition("/")
        with _as_os_error():
            self._client = _create_client()
        for operation in ("PutObject", "UploadPart"):
            self._client.meta.events.register(
                f"before-parameter-build.s3.{operation}", _add_content_md5
            )
        self._client.meta.events.register("after-call.s3.ListObjectsV2", _note_listing_element)

    def file_names(self) -> list[str]:
        with _as_os_error():
            paginator = self._client.get_paginator("list_objects_v2")
            pages = paginator.paginate(Bucket=self._bucket, Prefix=self._prefix, Delimiter="/")
            names: list[str] = []
            for page in pages:
                _require_listing(page)
                names += [
                    item["Key"].removeprefix(self._prefix) for item in page.get("Contents", ())
                ]
            return names

    @contextmanager
    def open(self, file_name: str) -> Iterator[IO[bytes]]:
        with _as_os_error():
            try:
                response = self._client.get_object(
                    Bucket=self._bucket, Key=self._prefix + file_name
                )
            except self._client.exceptions.NoSuchKey:
                raise FileNotFoundError(f"{self.url}/{file_name} does not exist") from None
            with closing(response["Body"]) as body:
                yield body

    def put(self, source: Path, on_progress: OnProgress) -> None:
        uploaded, total = 0, source.stat().st_size

        def advance(count: int) -> None:
            nonlocal uploaded
            uploaded += count
            on_progress(Progress("uploading", uploaded, total))

        # One part at a time keeps memory use low, because the upload shares the broker's limit.
        config = TransferConfig(use_threads=False)
        with _as_os_error():
            self._client.upload_file(
                str(source),
                self._bucket,
                self._prefix + source.name,
                Callback=advance,
                Config=config,
            )

    def delete(self, file_name: str) -> None:
        # Unlike Amazon S3, Google Cloud Storage reports a missing object as an error.
        with _as_os_error(), suppress(self._client.exceptions.NoSuchKey):
            self._client.delete_object(Bucket=self._bucket, Key=self._prefix + file_name)


class _CompactFileLoader(JSONFileLoader):  # type: ignore[misc]
    """Reads botocore's descriptions of services without their documentation, to save memory."""

    def load_file(self, file_path: str) -> Any:
        for extension, open_file in ((".json", open), (".json.gz", gzip.open)):
            with suppress(FileNotFoundError), open_file(file_path + extension, "rb") as file:
                return json.load(file, object_pairs_hook=_without_documentation)
        return super().load_file(file_path)


def _without_documentation(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    # A member of a request can have the same name, but its value is not text.
    return {
        name: "" if name == "documentation" and isinstance(value, str) else value
        for name, value in pairs
    }


@cache
def _shared_loader() -> Loader:
    """Return one cache of service descriptions, so that a second client needs no copy of them."""
    loader = Session().get_component("data_loader")
    loader.file_loader = _CompactFileLoader()
    return loader


def _create_session() -> Session:
    session = Session(_DEFAULTS)
    session.register_component("data_loader", _shared_loader())
    return session


def _create_client() -> Any:
    """Create a client. If the S3 server cannot issue a role's credentials, get them from STS.

    AWS_ENDPOINT_URL applies to every service. That is right for a server with its own STS, but
    not for one that only stores objects.
    """
    session = _create_session()
    client = boto3.Session(botocore_session=session).client("s3", config=_CONFIG)
    if not _is_mistaken_for_sts(session, client.meta.endpoint_url):
        return client
    session = _create_session()
    create_sts_client = partial(_create_default_sts_client, session)
    provider = AssumeRoleWithWebIdentityProvider(
        lambda: session.full_config, create_sts_client, session.profile or "default"
    )
    session.get_component("credential_provider").insert_before("env", provider)
    return boto3.Session(botocore_session=session).client("s3", config=_CONFIG)


def _is_mistaken_for_sts(session: Session, s3_endpoint: str) -> bool:
    """Return whether a role's token goes to the S3 server, which does not implement STS."""
    credentials = session.get_credentials()
    if credentials is None or credentials.method != AssumeRoleWithWebIdentityProvider.METHOD:
        return False
    if session.create_client("sts").meta.endpoint_url != s3_endpoint:
        return False
    try:
        credentials.get_frozen_credentials()
    except ClientError as error:
        # An error of STS has a code. One of S3 has another format, in which botocore finds none.
        if error.response.get("Error", {}).get("Code"):
            raise
        return True
    return False


def _create_default_sts_client(session: Session, service: str, config: Config) -> Any:
    """Create a client that ignores AWS_ENDPOINT_URL, but not the AWS configuration file."""
    return session.create_client(
        service,
        endpoint_url=session.get_scoped_config().get("endpoint_url"),
        config=config.merge(Config(ignore_configured_endpoint_urls=True)),
    )


def _note_listing_element(http_response: Any, parsed: dict[str, Any], **_: object) -> None:
    """Record whether a response has the element of a listing, which boto3 does not report."""
    parsed[_HAS_LISTING_ELEMENT] = b"<ListBucketResult" in http_response.content


def _require_listing(page: Mapping[str, Any]) -> None:
    """Reject a response that would hide backups.

    boto3 reads an empty body or any XML document, such as a proxy's page, as an empty listing.
    """
    is_listing = "Name" in page or "IsTruncated" in page or page.get(_HAS_LISTING_ELEMENT)
    is_cut_short = page.get("IsTruncated") and not page.get("NextContinuationToken")
    if not is_listing or is_cut_short:
        raise OSError("the server's response is not a valid S3 listing; check the endpoint")


def _add_content_md5(params: dict[str, Any], **_: object) -> None:
    """Add the one checksum that every server accepts. A bucket with Object Lock rejects uploads
    that have none.
    """
    if "ChecksumAlgorithm" not in params:
        body, digest = params["Body"], hashlib.md5(usedforsecurity=False)
        start = body.tell()
        while chunk := body.read(1 << 20):
            digest.update(chunk)
        body.seek(start)
        params["ContentMD5"] = base64.b64encode(digest.digest()).decode()


@contextmanager
def _as_os_error() -> Iterator[None]:
    try:
        yield
    except SSLError as error:
        raise OSError(
            f"{error}; if the server uses a private CA, set AWS_CA_BUNDLE to its certificate"
        ) from error
    except (Boto3Error, BotoCoreError, ClientError, ResponseParserError) as error:
        suspects = "the bucket, the endpoint and the AWS credentials"
        if getproxies().keys() & {"http", "https"}:
            suspects = f"the proxy, {suspects}"
        error_class = KeysError if _concerns_keys(error) else OSError
        raise error_class(f"{_describe(error)}; check {suspects}") from error


def _concerns_keys(error: Exception) -> bool:
    """Return whether the keys are missing or were refused."""
    if isinstance(error, NoCredentialsError):
        return True
    if not isinstance(error, ClientError):
        return False
    return error.response.get("Error", {}).get("Code") in _CREDENTIAL_ERROR_CODES


def _describe(error: Exception) -> str:
    """Describe an error. The response of a proxy has a status, but none of S3's error codes."""
    if isinstance(error, ResponseParserError):
        return "the server's response is not valid XML"
    if isinstance(error, ClientError) and not error.response.get("Error", {}).get("Code"):
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
        return f"{error.operation_name} got HTTP status {status}, without an error from S3"
    return str(error).rstrip(".")
