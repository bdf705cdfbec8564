"""Opens a PostgreSQL session and checks the server's suitability, without exposing the password."""

import re
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import psycopg
from psycopg import sql
from psycopg.conninfo import conninfo_to_dict
from psycopg.pq import Conninfo

from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.store.db.postgres import errors
from anvilmq_broker.store.db.protocol import Row

MIN_SERVER_VERSION: Final = 16
_POOLER_PROBES: Final = 5
_CONNECTION_DEFAULTS: Final = {
    "application_name": "anvilmq-broker",
    "target_session_attrs": "read-write",
    "connect_timeout": 5,
    "keepalives_idle": 2,
    "keepalives_interval": 1,
    "keepalives_count": 3,
    "tcp_user_timeout": 5_000,
}
_AUTH_FAILED: Final = re.compile(
    r"authentication failed|no password supplied|pg_hba\.conf|role .* (does not exist|is not permitted)|permission denied for"
)


def connect(
    url: str, schema: str = "", ca_file: str = "", *, patient: bool = False
) -> psycopg.Connection[Row]:
    """Connect in autocommit mode and select the schema. Options in the URL override the defaults.

    `patient` turns off the TCP send timeout, so that the connection survives a server that is slow
    to read a large amount of data.

    Raises:
        StartupError: The server is unreachable or unsuitable.
        StoreError: The schema cannot be created, or the new connection was lost.
    """
    defaults = _CONNECTION_DEFAULTS | ({"tcp_user_timeout": 0} if patient else {})
    options: dict[str, Any] = {**defaults, **_parse(url), "client_encoding": "UTF8"}
    if ca_file := ca_file or _system_ca_file(options):
        options["sslrootcert"] = ca_file
        if options.get("sslmode") != "verify-ca":
            options["sslmode"] = "verify-full"
    connection = _open(options)
    try:
        with errors.translated():
            _check_server(connection, options)
            if schema:
                _select_schema(connection, schema)
    except BaseException:
        connection.close()
        raise
    return connection


def _system_ca_file(options: dict[str, Any]) -> str:
    """Resolve sslrootcert=system, because the OpenSSL that psycopg bundles does not know the
    system's paths.
    """
    from_environment = any(
        item.keyword == b"sslrootcert" and item.val == b"system" for item in Conninfo.get_defaults()
    )
    if options.get("sslrootcert", "system" if from_environment else "") != "system":
        return ""
    paths = ssl.get_default_verify_paths()
    bundle = Path(paths.openssl_capath, "ca-certificates.crt")
    return paths.cafile or (str(bundle) if bundle.is_file() else "")


def _parse(url: str) -> dict[str, Any]:
    # libpq's syntax errors quote the URL. An unescaped "@" or "/" would move part of the password
    # into the host, port or database name.
    with suppress(psycopg.Error, UnicodeError):
        options = conninfo_to_dict(url.strip())
        has_valid_port = re.fullmatch(r"[\d,]*", str(options.get("port", "")))
        if (
            options
            and has_valid_port
            and not any("@" in str(options.get(name)) for name in ("host", "dbname"))
        ):
            return options
    raise StartupError(
        "database_url_invalid",
        "ANVILMQ_POSTGRES_URL is not valid: use postgresql://USER:PASSWORD@HOST:5432/DATABASE, percent-encode "
        "special characters in the password, and remove parameters that libpq does not know, such as pgbouncer=true",
    )


def _open(options: dict[str, Any]) -> psycopg.Connection[Row]:
    try:
        return psycopg.connect(autocommit=True, prepare_threshold=None, **options)
    except (psycopg.Error, UnicodeError) as error:
        detail = str(error)
    # libpq reports no SQLSTATE for a failed connection, so only the message shows the cause.
    if _AUTH_FAILED.search(detail):
        raise StartupError(
            "database_auth_failed",
            "PostgreSQL rejected the credentials: check the user and password in ANVILMQ_POSTGRES_URL, and that "
            "pg_hba.conf and the role's privileges allow this connection",
        )
    if "session is read-only" in detail:
        raise _read_only()
    if "unsupported startup parameter" in detail:
        raise _pooled()
    raise StartupError(
        "database_unreachable",
        f"cannot connect to PostgreSQL ({_redact(detail, options)}): check that the server is running, and check "
        "ANVILMQ_POSTGRES_URL"
        + (" and ANVILMQ_POSTGRES_CA_FILE" if "certificate" in detail else ""),
    )


def _redact(detail: str, options: dict[str, Any]) -> str:
    """Replace each value from the URL with its name, as a typo can put the password in any."""
    names = {
        part: name
        for name, value in options.items()
        if isinstance(value, str)
        # A value can be a list, and the server truncates names to 63 bytes.
        for part in (value, value[:63], *value.split(","))
        if part
    }
    values = "|".join(map(re.escape, sorted(names, key=len, reverse=True)))
    return " ".join(
        re.sub(rf"(?<!\w)({values})(?!\w)", lambda match: f"<{names[match[0]]}>", detail).split()
    )


def _check_server(connection: psycopg.Connection[Row], options: dict[str, Any]) -> None:
    version, charset = (
        connection.info.server_version // 10_000,
        _value(connection, "SHOW server_encoding"),
    )
    if version < MIN_SERVER_VERSION or charset != "UTF8":
        raise StartupError(
            "database_unsupported",
            f"found PostgreSQL {version} with {charset} encoding: use version {MIN_SERVER_VERSION} or later and a "
            "database created with ENCODING 'UTF8'",
        )
    if _value(connection, "SHOW transaction_read_only") == "on":
        raise _read_only()
    if _shares_backends(connection, options):
        raise _pooled()


def _shares_backends(connection: psycopg.Connection[Row], options: dict[str, Any]) -> bool:
    query = "SELECT pg_backend_pid()"
    pid = _value(connection, query)
    if pid == connection.info.backend_pid:
        return False
    # A proxy reported its own process ID. Unlike a session pooler, a transaction pooler lends this
    # session's backend to other clients, or moves the session to another backend.
    with _open(options) as other:
        return any(
            _value(other, query) == pid or _value(connection, query) != pid
            for _ in range(_POOLER_PROBES)
        )


def _select_schema(connection: psycopg.Connection[Row], schema: str) -> None:
    connection.execute(sql.SQL("SET search_path = {}").format(sql.Identifier(schema)))
    if _value(connection, "SELECT current_schema()") is None:
        # Another replica may be creating the schema at the same time.
        with suppress(psycopg.errors.DuplicateSchema, psycopg.errors.UniqueViolation):
            connection.execute(sql.SQL("CREATE SCHEMA {}").format(sql.Identifier(schema)))


def _value(connection: psycopg.Connection[Row], query: str) -> Any:
    ((value,),) = connection.execute(query)
    return value


def _read_only() -> StartupError:
    return StartupError("database_read_only", errors.READ_ONLY)


def _pooled() -> StartupError:
    return StartupError(
        "database_pooled",
        "ANVILMQ_POSTGRES_URL points to a connection pooler, such as PgBouncer in transaction mode, that cannot keep "
        "the broker's lock and session settings: connect directly to the PostgreSQL primary",
    )
