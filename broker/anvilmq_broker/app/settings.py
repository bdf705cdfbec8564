"""The broker's settings. No other broker module reads the environment.

Unknown variables that start with ANVILMQ_ are rejected, so that a typo cannot silently select a
default.
"""

import argparse
import difflib
import ipaddress
import os
import re
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from anvilmq_broker.app import resources
from anvilmq_common.settings import (
    BOOLEAN,
    DURATION_MS,
    LOG_LEVEL,
    PATH,
    TEXT,
    SettingsInvalid,
    ValueType,
    build_parser,
    integer,
    one_of,
    option,
    resolve,
    size,
    table_of,
)

PREFIX: Final = "ANVILMQ_"
OPTIONAL_PREFIX: Final = "OPTIONAL_"
"""Turns a variable into a default that is ignored by a broker without that setting."""
CLIENT_VARIABLES: Final = frozenset(
    f"{PREFIX}{name}"
    for name in (
        "URL",
        "TOKEN",
        "TOKEN_FILE",
        "CA_FILE",
        "CLIENT_CERT_FILE",
        "CLIENT_KEY_FILE",
        "TRANSPORT",
    )
)
"""Variables used by the SDK and the CLI, which may share the broker's environment."""
SERVICE_LINK_VARIABLE: Final = re.compile(
    r"^ANVILMQ_([A-Z0-9_]+_)?(PORT(_.*)?|SERVICE_(HOST|PORT)(_.*)?)$"
)
"""Matches the variables that Kubernetes sets for Services named anvilmq or anvilmq-*. No setting
may match it.
"""


class Address(msgspec.Struct, frozen=True):
    """An address to listen on. An IPv6 host has no brackets, and port 0 picks a free port."""

    host: str
    port: int

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """Whether the host is a loopback address or "localhost"."""
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"


def _parse_address(text: str) -> Address:
    host, colon, port = text.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    host = host[1:-1] if bracketed else host
    if (
        not colon
        or not host
        or (":" in host) != bracketed
        or not port.isdecimal()
        or int(port) > 65_535
    ):
        raise ValueError(
            "host:port, such as 127.0.0.1:50051 or [::]:50051 (port 0 picks a free port)"
        )
    if host == "::" and not socket.has_dualstack_ipv6():
        host = "0.0.0.0"  # noqa: S104 - all interfaces of a node that has IPv6 disabled
    return Address(host, int(port))


def _parse_host(text: str) -> str:
    if not re.fullmatch(r"[\w.-]*", text):
        try:
            ipaddress.IPv6Address(text)
        except ValueError:
            raise ValueError("a host name or IP address without a port, such as 10.0.0.5") from None
    return text


def _parse_location(text: str) -> str:
    if "://" in text and not re.fullmatch(r"s3://[\w.-]+(/.*)?", text):
        raise ValueError("a path or s3://BUCKET/PREFIX")
    return text


def _parse_schema(text: str) -> str:
    if text and not re.fullmatch(r"(?!pg_)[a-z_][a-z0-9_]{0,62}", text):
        raise ValueError(
            "up to 63 lowercase letters, digits and underscores, not starting with a digit or pg_"
        )
    return text


def _parse_timeout(text: str) -> int:
    timeout_ms: int = DURATION_MS.parse(text)
    if timeout_ms < 1_000:
        raise ValueError("at least 1s")
    return timeout_ms


def _parse_commit_interval(text: str) -> int:
    # Lease renewals also wait for the interval, so it must stay well below the shortest lease.
    with suppress(ValueError):
        interval_ms: int = DURATION_MS.parse(text)
        if interval_ms <= 100:
            return interval_ms
    raise ValueError("whole milliseconds from 0 to 100ms, such as 20ms")


def _parse_restart_grace(text: str) -> int:
    with suppress(ValueError):
        period_ms: int = DURATION_MS.parse(text)
        if period_ms <= 3_600_000:
            return period_ms
    raise ValueError("a duration from 0 to 1h, such as 5m")


def _parse_backup_schedule(text: str) -> str:
    if text:
        from anvilmq_broker.domain.schedules import schedule

        try:
            schedule.parse_cron(text)
        except schedule.Invalid as error:
            raise ValueError(f"a schedule such as '0 3 * * *' or '@every 6h' ({error})") from error
    return text


_LINK_FILES: Final = ("link_cert_file", "link_key_file", "link_ca_file")
_LOCATION: Final = ValueType("LOCATION", _parse_location)
_ADDRESS: Final = ValueType("HOST:PORT", _parse_address)


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed settings. Durations are in milliseconds, and sizes are in bytes."""

    store: str = option(
        one_of("libsql", "memory", "postgres"),
        "libsql",
        "Database to store jobs in. The memory store loses all jobs when the broker exits.",
    )
    data_dir: str = option(PATH, "./anvilmq-data", "Directory for the libsql store's files.")
    postgres_url: str = option(
        ValueType("URL", str),
        "",
        "Connection URL for the postgres store. If it contains a password, use the environment variable, "
        "because other users can see flags in the process list.",
    )
    link_address: Address = option(
        _ADDRESS,
        "127.0.0.1:50052",
        "Address to listen on for other replicas. It is used only if the link certificate is set.",
    )
    advertise_host: str = option(
        ValueType("HOST", _parse_host),
        "",
        "Host name or IP address at which other replicas reach this one. The default is the link address's host.",
    )
    link_cert_file: str = option(
        PATH,
        "",
        "PEM certificate for mutual TLS between replicas, issued for the DNS name 'anvilmq-replica'. "
        "Set it to run several replicas on one PostgreSQL schema.",
    )
    link_key_file: str = option(PATH, "", "Private key for the link certificate, in PEM format.")
    link_ca_file: str = option(
        PATH, "", "CA certificates that verify the link certificates of other replicas."
    )
    replica_name: str = option(
        TEXT, "", "Name of this replica in status and logs. The default is the host name."
    )
    generation: int = option(
        integer(0, 1 << 52),
        "0",
        "Rollout number. Increase it with each upgrade, so that new replicas take over from an incompatible leader.",
    )
    failover_timeout: int = option(
        ValueType("DURATION", _parse_timeout),
        "3s",
        "How long the leader can be unresponsive before a standby replaces it.",
    )
    postgres_schema: str = option(
        ValueType("NAME", _parse_schema),
        "",
        "PostgreSQL schema for the broker's tables. It is created if it does not exist. The default is the first "
        "schema in the connection's search path.",
    )
    postgres_ca_file: str = option(
        PATH,
        "",
        "CA certificates in PEM format. If set, the broker requires TLS and verifies the PostgreSQL server.",
    )
    postgres_check_fsync: bool = option(
        BOOLEAN,
        "1",
        "Set to 0 to accept a PostgreSQL server that has fsync off because its storage service makes commits durable, "
        "as on Neon.",
    )
    grpc_address: Address = option(
        _ADDRESS, "127.0.0.1:50051", "Address to listen on for workers and producers."
    )
    http_address: Address = option(
        _ADDRESS,
        "127.0.0.1:9090",
        "Address that serves /metrics, /demand, /statusz and the health probes.",
    )
    auth: str = option(
        one_of("token", "none"),
        "token",
        "Authentication mode. 'token' requires a tokens file. 'none' gives every client full access.",
    )
    tokens_file: str = option(
        PATH, "", "YAML file that lists tokens and their scopes. It is reloaded when it changes."
    )
    allow_open: bool = option(
        BOOLEAN, "0", "Set to 1 to allow ANVILMQ_AUTH=none on a non-loopback address."
    )
    tls_cert_file: str = option(
        PATH, "", "TLS certificate chain in PEM format. It is reloaded when it changes."
    )
    tls_key_file: str = option(PATH, "", "Private key for the TLS certificate, in PEM format.")
    tls_client_ca_file: str = option(
        PATH,
        "",
        "CA certificates for mutual TLS. If set, clients must present a certificate signed by one of them.",
    )
    gateways: int = option(
        integer(1, 256),
        lambda: str(resources.default_gateways()),
        "Number of gRPC server processes. The default is the number of available CPUs minus one, "
        f"between 1 and {resources.MAX_GATEWAYS}. It respects the container's CPU and memory limits.",
    )
    gateway_memory: int = option(
        size(128 << 20, resources.MAX_GATEWAY_BYTES),
        lambda: f"{resources.GATEWAY_BYTES >> 20}MiB",
        "Memory limit of each gateway process. Raise it to allow more connections and open calls. The default is "
        f"{resources.GATEWAY_BYTES >> 20}MiB, or a share of the container's memory limit if that is larger. "
        "Without a container limit, the default also grows with the number of connections.",
    )
    lock_wait: int = option(
        DURATION_MS, "0", "How long to wait at startup for another broker to release the database."
    )
    durability: str = option(
        one_of("full", "relaxed"),
        "full",
        "'full' flushes writes to disk before acknowledging them. 'relaxed' can lose recent writes on power loss.",
    )
    commit_interval: int = option(
        ValueType("DURATION", _parse_commit_interval),
        "0",
        "Time to collect requests between commits, up to 100ms. A value such as 20ms reduces "
        "CPU use but delays requests. It does not affect durability. Use 0 to commit immediately.",
    )
    namespace: str = option(TEXT, "", "Kubernetes namespace that the broker reports to clients.")
    grace: int = option(DURATION_MS, "25s", "Maximum time for a graceful shutdown after SIGTERM.")
    restart_grace: int = option(
        ValueType("DURATION", _parse_restart_grace),
        "5m",
        "How long workers keep their running jobs after a graceful shutdown, up to 1h. If a worker "
        "dies in the meantime, its jobs wait this long after the restart. Use 0 to disable it. "
        "It applies only to the libsql store.",
    )
    keepalive: int = option(
        ValueType("DURATION", _parse_timeout),
        "10s",
        "Interval between pings on a silent connection, which is closed if a ping goes unanswered for as long.",
    )
    max_flow_depth: int = option(integer(1, 100), "10", "Maximum number of levels in a flow.")
    max_flow_nodes: int = option(integer(1, 100_000), "1000", "Maximum number of jobs in a flow.")
    max_flow_bulk: int = option(
        integer(1, 1_000), "100", "Maximum number of flows in one bulk request."
    )
    max_payload_bytes: int = option(
        size(1 << 10, 15 << 20),
        "1MiB",
        "Maximum size of a job's payload, and normally of its result.",
    )
    max_queue_jobs: int = option(
        integer(0, 1 << 52), "0", "Maximum unfinished jobs per queue. Use 0 for no limit."
    )
    max_events: int = option(
        integer(1, 1 << 52),
        "1000000",
        "Maximum number of events to store, so that clients can catch up after they disconnect or fall "
        "behind. Events also expire after 24 hours.",
    )
    max_tick_history: int = option(
        integer(0, 1 << 52),
        "500000",
        "Maximum number of records and daily counts that all schedulers together keep for ticks "
        "older than eight days. The longest histories shrink first.",
    )
    reflection: bool = option(
        BOOLEAN, "1", "Set to 0 to disable gRPC server reflection, which tools such as grpcurl use."
    )
    allow_filesystem: str = option(
        TEXT,
        "",
        "Comma-separated file system types, such as nfs, to allow for the data directory even though they are unsafe.",
    )
    startup_check: str = option(
        one_of("auto", "always"),
        "auto",
        "When to check the database file for corruption. 'auto' checks after an unclean shutdown, "
        "and 'always' checks at every start and also recomputes the counters.",
    )
    libsql_library: str = option(
        PATH,
        "",
        "Shared libSQL library for the engine to use instead of the libsql package, which is slower. The image sets "
        "this. Linux only.",
    )
    backup_location: str = option(
        _LOCATION,
        "",
        "Directory or s3://BUCKET/PREFIX to store backups in. The default is 'backups' in the data directory.",
    )
    backup_schedule: str = option(
        ValueType("CRON", _parse_backup_schedule),
        "",
        "When to create backups, as a cron expression in UTC or an interval such as '@every 6h'. A location without backups also gets one at startup.",
    )
    backup_keep: int = option(integer(1, 1_000), "7", "Number of scheduled backups to keep.")
    restore_from: str = option(
        _LOCATION,
        "",
        "Backup to restore at startup if the data directory has no database. For a directory or S3 prefix, "
        "the newest backup is used.",
    )
    restore_hold: bool = option(
        BOOLEAN,
        "1",
        "Whether to stay on hold after ANVILMQ_RESTORE_FROM has restored a backup, until `anvilmq admin resume`.",
    )
    restore_allow_empty: bool = option(
        BOOLEAN,
        "0",
        "Set to 1 to start with an empty database if the location in ANVILMQ_RESTORE_FROM can be "
        "listed and has no backups. Scheduled backups then wait for the end of a hold.",
    )
    audit: str = option(
        one_of("on", "off"), "on", "Whether to log who manages jobs, queues and definitions."
    )
    log_level: str = option(LOG_LEVEL, "info", "Minimum severity of log messages.")
    log_format: str = option(
        one_of("auto", "json", "console"),
        "auto",
        "Log format. 'auto' selects 'console' on a terminal and 'json' otherwise.",
    )
    gateway_memory_grows: bool = False
    """Whether `gateway_memory` excludes the memory for connections. Other settings decide this."""

    @property
    def replica(self) -> str:
        """The name of this replica, or an empty string if the store does not support replicas."""
        return (self.replica_name or socket.gethostname()) if self.store == "postgres" else ""


TABLE: Final = table_of(PREFIX, Settings)

MIGRATION_TABLE: Final = tuple(
    setting
    for setting in TABLE
    if setting.name.startswith(("postgres_", "log_"))
    or setting.name in ("data_dir", "lock_wait", "durability", "allow_filesystem")
)
"""The settings that apply to a migration between stores."""


def read(
    arguments: Sequence[str] | None = None, environ: Mapping[str, str] | None = None
) -> Settings:
    """Read the settings from the given arguments and environment, which default to those of the
    process.

    Raises:
        SettingsInvalid: One or more settings are invalid.
        SystemExit: The arguments contain --help or an unknown flag.
    """
    environ = _with_optional(os.environ if environ is None else environ)
    flags = vars(parser().parse_args(arguments))
    values, problems = resolve(TABLE, flags, environ)
    problems += [_describe_unknown(name) for name in sorted(environ) if _is_unknown(name)]
    if not problems:
        if not (flags.get("gateway_memory") or environ.get(f"{PREFIX}GATEWAY_MEMORY")):
            values["gateway_memory"] = resources.default_gateway_memory(values["gateways"])
            values["gateway_memory_grows"] = not resources.has_memory_limit()
        is_grace_set = flags.get("restart_grace") or environ.get(f"{PREFIX}RESTART_GRACE")
        if values["store"] != "libsql" and not is_grace_set:
            values["restart_grace"] = 0
        settings = Settings(**values)
        problems = _check_combinations(settings) + _check_replication(settings)
        if not problems:
            return settings
    raise SettingsInvalid(problems)


def read_for_migration(flags: Mapping[str, str | None]) -> Settings:
    """Read the settings in MIGRATION_TABLE, or raise SettingsInvalid. All other settings keep their
    defaults.
    """
    environ = {
        setting.variable: os.environ.get(setting.variable, "") for setting in MIGRATION_TABLE
    }
    values, problems = resolve(TABLE, flags, environ)
    if not values["postgres_url"]:
        problems.append(
            "ANVILMQ_POSTGRES_URL is not set; set it to a URL such as postgresql://user@host/database"
        )
    if problems := problems or _check_files(Settings(**values)):
        raise SettingsInvalid(problems)
    return Settings(**values)


def parser() -> argparse.ArgumentParser:
    """Create the command-line parser for `anvilmq-broker`."""
    return build_parser(
        TABLE,
        "anvilmq-broker",
        "Run the AnvilMQ broker. Send SIGTERM to shut it down gracefully. To move its data to another store, "
        "see `anvilmq-broker migrate --help`. After restoring PostgreSQL, see `anvilmq-broker finish-restore --help`.",
        "The exit code is 0 after a clean shutdown, 1 after a failure, 2 for a usage error, and 78 if the broker "
        "cannot start. With 78, the last line of output is a JSON object with a reason and a message.",
    )


def warnings(settings: Settings) -> list[str]:
    """Return warnings about settings that are valid but risky or ineffective."""
    messages = []
    if settings.auth == "none":
        messages.append("ANVILMQ_AUTH=none: any client that can connect has full access")
    if settings.durability == "relaxed":
        messages.append(
            "ANVILMQ_DURABILITY=relaxed: recently acknowledged writes can be lost on power loss"
        )
    if settings.postgres_url and settings.store != "postgres":
        messages.append("ANVILMQ_POSTGRES_URL is ignored; set ANVILMQ_STORE=postgres to use it")
    return messages


def child_environment(settings: Settings, role: str) -> dict[str, str]:
    """Return a child's environment. The engine passes its library on to the processes that read its
    database.
    """
    environment = dict(os.environ)
    if role == "engine" and settings.libsql_library and settings.store != "postgres":
        environment["LD_PRELOAD"] = (
            f"{Path(settings.libsql_library).absolute()} {environment.get('LD_PRELOAD', '')}"
        )
    return environment


def runtime_dirs() -> list[Path]:
    """Return the preferred locations for the engine's socket, best first."""
    given = os.environ.get("XDG_RUNTIME_DIR")
    return [*([Path(given)] if given else []), Path("/run/anvilmq")]


def _with_optional(environ: Mapping[str, str]) -> dict[str, str]:
    """Use each OPTIONAL_ANVILMQ_* variable of a known setting, unless its own variable is set."""
    merged = dict(environ)
    for setting in TABLE:
        optional = environ.get(OPTIONAL_PREFIX + setting.variable)
        if optional and not environ.get(setting.variable):
            merged[setting.variable] = optional
    return merged


def _is_unknown(name: str) -> bool:
    return (
        name.startswith(PREFIX)
        and name not in CLIENT_VARIABLES
        and all(name != setting.variable for setting in TABLE)
        and SERVICE_LINK_VARIABLE.match(name) is None
    )


def _describe_unknown(name: str) -> str:
    near = difflib.get_close_matches(name, [setting.variable for setting in TABLE], 1, 0)[0]
    return f"{name} is not a known setting; did you mean {near}?"


def _check_combinations(settings: Settings) -> list[str]:
    problems = []
    if settings.store == "postgres" and not settings.postgres_url:
        problems.append(
            "ANVILMQ_STORE=postgres requires ANVILMQ_POSTGRES_URL, such as postgresql://user@host/database"
        )
    problems += [
        f"{PREFIX}{name.upper()} requires ANVILMQ_STORE=libsql; unset it, and use pg_dump to back up PostgreSQL"
        for name in ("backup_location", "backup_schedule", "restore_from")
        if getattr(settings, name) and settings.store != "libsql"
    ]
    if settings.restart_grace and settings.store != "libsql":
        problems.append(
            "ANVILMQ_RESTART_GRACE requires ANVILMQ_STORE=libsql; unset it, and on PostgreSQL run several replicas instead"
        )
    if (
        settings.auth == "none"
        and not settings.allow_open
        and not settings.grpc_address.is_loopback
    ):
        problems.append(
            f"ANVILMQ_AUTH=none would expose {settings.grpc_address} without authentication; set "
            "ANVILMQ_AUTH=token and ANVILMQ_TOKENS_FILE, or set ANVILMQ_ALLOW_OPEN=1 to allow this"
        )
    if settings.auth == "token" and not settings.tokens_file:
        problems.append(
            "ANVILMQ_TOKENS_FILE is not set; set it to a tokens file, or set ANVILMQ_AUTH=none to disable authentication"
        )
    if bool(settings.tls_cert_file) != bool(settings.tls_key_file):
        problems.append("ANVILMQ_TLS_CERT_FILE and ANVILMQ_TLS_KEY_FILE must be set together")
    if settings.tls_client_ca_file and not settings.tls_cert_file:
        problems.append(
            "ANVILMQ_TLS_CLIENT_CA_FILE needs ANVILMQ_TLS_CERT_FILE and ANVILMQ_TLS_KEY_FILE"
        )
    return problems + _check_files(settings)


def _check_files(settings: Settings) -> list[str]:
    return [
        f"{PREFIX}{name.upper()} is {path!r}, which is not a readable file"
        for name in (
            "postgres_ca_file",
            "tokens_file",
            "tls_cert_file",
            "tls_key_file",
            "tls_client_ca_file",
            *_LINK_FILES,
        )
        if (path := getattr(settings, name))
        and not (Path(path).is_file() and os.access(path, os.R_OK))
    ]


def _check_replication(settings: Settings) -> list[str]:
    files = [getattr(settings, name) for name in _LINK_FILES]
    if not any(files) and not settings.advertise_host:
        return []
    problems = []
    if not all(files):
        problems.append(
            "a replica needs all of ANVILMQ_LINK_CERT_FILE, ANVILMQ_LINK_KEY_FILE and ANVILMQ_LINK_CA_FILE"
        )
    if settings.store != "postgres":
        problems.append(
            "replicas require ANVILMQ_STORE=postgres; set it, or unset the ANVILMQ_LINK_* variables"
        )
    advertised = Address(
        settings.advertise_host or settings.link_address.host, settings.link_address.port
    )
    if advertised.host in ("::", "0.0.0.0"):  # noqa: S104 - rejected, not bound
        problems.append(
            f"other replicas cannot connect to {advertised}; set ANVILMQ_ADVERTISE_HOST to this host's IP"
        )
    elif settings.link_address.is_loopback and not advertised.is_loopback:
        problems.append(
            f"other replicas cannot connect to {advertised}; set ANVILMQ_LINK_ADDRESS=[::]:{advertised.port}"
        )
    return problems


def log_as_json(settings: Settings) -> bool:
    """Return whether logs should be written as JSON."""
    if settings.log_format == "auto":
        return not sys.stderr.isatty()
    return settings.log_format == "json"
