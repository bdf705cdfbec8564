"""Connection settings. This is the only SDK module that reads environment variables."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from anvilmq import durations, errors

RESTART_FILE_VARIABLE: Final = "ANVILMQ_JOB_RESTART_FILE"
DEFAULT_URL: Final = "localhost:50051"
DEFAULT_PORT: Final = 50051
DEFAULT_GRACE: Final = "25s"


class Settings(msgspec.Struct, frozen=True):
    """The broker address and the client's credentials.

    Attributes:
        address: The broker's `host:port`. An IPv6 host is enclosed in brackets.
        token: The bearer token, or an empty string for none.
        token_file: A token file, read on first use and again when the broker rejects the token.
        ca_file: The CA certificates to trust, or None to use the default roots.
        grace_s: A worker's shutdown grace period in seconds.
        client_cert_file: The certificate for mutual TLS, if any.
        client_key_file: Its private key, or None if the certificate file contains the key.
        transport: The gRPC library to use: "grpcio", "grpclib" or "auto".
        tls_server_name: The name to verify in the broker's certificate when `address` is a
            forwarded port.
        user: The name of a person, which the broker's audit log records as unverified.
    """

    address: str
    tls: bool = False
    token: str = ""
    token_file: Path | None = None
    ca_file: Path | None = None
    grace_s: float = 25.0
    client_cert_file: Path | None = None
    client_key_file: Path | None = None
    transport: str = "auto"
    tls_server_name: str = ""
    user: str = ""

    @property
    def host(self) -> str:
        """The broker's host name or IP address, without brackets."""
        return self.address.rpartition(":")[0].strip("[]")

    def __repr__(self) -> str:
        token = "***" if self.token else ""
        return (
            f"Settings(address={self.address!r}, tls={self.tls}, token={token!r}, token_file={self.token_file},"
            f" ca_file={self.ca_file}, grace_s={self.grace_s})"
        )


def read_settings(
    *,
    url: str | None = None,
    token: str | None = None,
    token_file: str | os.PathLike[str] | None = None,
    ca_file: str | os.PathLike[str] | None = None,
    client_cert_file: str | os.PathLike[str] | None = None,
    client_key_file: str | os.PathLike[str] | None = None,
    environ: Mapping[str, str] | None = None,
) -> Settings:
    """Build settings from the arguments, falling back to environment variables.

    Empty variables count as unset. Passing `token` or `token_file` overrides both token variables.
    Without TLS, the certificate variables are ignored, but passing a certificate as an argument is
    an error.
    """
    env = os.environ if environ is None else environ
    if token is None and token_file is None:
        token, token_file = env.get("ANVILMQ_TOKEN"), env.get("ANVILMQ_TOKEN_FILE")
    address, tls = parse_url(url or env.get("ANVILMQ_URL") or DEFAULT_URL)

    def tls_file(
        variable: str, description: str, argument: str | os.PathLike[str] | None
    ) -> Path | None:
        """Return the file that the argument or else the variable names, or None without TLS."""
        if argument and not tls:
            raise errors.SettingInvalid(
                variable, f"{description} requires TLS. Change the URL to anvilmqs://{address}"
            )
        return _existing_file(variable, argument or env.get(variable)) if tls else None

    roots = tls_file("ANVILMQ_CA_FILE", "a CA file", ca_file)
    if tls and roots is None:
        grpc_roots = Path(env.get("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", ""))
        if grpc_roots.is_file():
            roots = grpc_roots
    certificate = tls_file("ANVILMQ_CLIENT_CERT_FILE", "a client certificate", client_cert_file)
    key = tls_file("ANVILMQ_CLIENT_KEY_FILE", "a client key", client_key_file)
    if key is not None and certificate is None:
        raise errors.SettingInvalid(
            "ANVILMQ_CLIENT_CERT_FILE", "must be set when a client key is set"
        )
    transport = env.get("ANVILMQ_TRANSPORT") or "auto"
    if transport not in {"auto", "grpcio", "grpclib"}:
        raise errors.SettingInvalid(
            "ANVILMQ_TRANSPORT", f"must be auto, grpcio or grpclib, got {transport!r}"
        )
    return Settings(
        address=address,
        tls=tls,
        token=(token or "").strip(),
        token_file=Path(token_file) if token_file and not token else None,
        ca_file=roots,
        client_cert_file=certificate,
        client_key_file=key,
        transport=transport,
        grace_s=_grace_s(env.get("ANVILMQ_GRACE") or DEFAULT_GRACE),
    )


def proxy_variable(host: str) -> str:
    """Return the name of the variable that makes gRPC use a proxy for a remote host, or an empty
    string.
    """
    exemptions = os.environ.get("no_grpc_proxy", os.environ.get("no_proxy", ""))  # noqa: SIM112 - gRPC uses lowercase
    if any(f".{host}".endswith(f".{entry.strip(' .')}") for entry in exemptions.split(",")):
        return ""
    return next(
        (name for name in ("grpc_proxy", "https_proxy", "http_proxy") if os.environ.get(name)), ""
    )


def restart_file_path() -> str:
    """Return the restart file of the job whose command runs this program, or an empty string."""
    return os.environ.get(RESTART_FILE_VARIABLE, "")


def configure_grpc() -> None:
    """Set defaults for the environment variables that gRPC reads on import.

    Fork support is disabled because it occasionally crashes child processes, even those that do not
    use gRPC. The gRPC log is disabled because it bypasses `logging`, and the SDK's exceptions
    already describe TLS failures.
    """
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")


def parse_url(url: str, setting: str = "ANVILMQ_URL") -> tuple[str, bool]:
    """Return the address and whether it uses TLS. An error names `setting`."""
    scheme, separator, rest = url.strip().rpartition("://")
    if separator and scheme not in {"anvilmq", "anvilmqs"}:
        raise errors.SettingInvalid(
            setting, f"the scheme must be anvilmq:// or anvilmqs://, got {url!r}"
        )
    host, port = _split_port(rest.rstrip("/"))
    if not host or not host.isascii() or set(host) & set("/@?# "):
        raise errors.SettingInvalid(
            setting, f"must be host:port, anvilmq://host:port or anvilmqs://host:port, got {url!r}"
        )
    if "/" in port:
        raise errors.SettingInvalid(
            setting, f"must end with the port, because a broker has no databases, got {url!r}"
        )
    if not port.isdecimal() or not 0 < int(port) < 2**16:
        raise errors.SettingInvalid(setting, f"the port must be between 1 and 65535, got {url!r}")
    return f"{host}:{port}", scheme == "anvilmqs"


def _split_port(address: str) -> tuple[str, str]:
    host, separator, port = address.rpartition(":")
    if not separator or address.endswith("]"):
        return address, str(DEFAULT_PORT)
    return host, port


def _existing_file(variable: str, name: str | os.PathLike[str] | None) -> Path | None:
    if not name:
        return None
    path = Path(name)
    if not path.is_file():
        # Falling back to the default roots would trust more certificates than the user intended.
        raise errors.SettingInvalid(variable, f"file not found: {path}")
    return path


def _grace_s(text: str) -> float:
    try:
        return durations.parse_s(text)
    except ValueError as error:
        raise errors.SettingInvalid("ANVILMQ_GRACE", str(error)) from error
