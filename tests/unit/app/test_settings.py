"""Parsing and validation of the broker's settings."""

from importlib import metadata
from pathlib import Path
from typing import Any

import pytest

from anvilmq_broker.app import settings as app_settings
from anvilmq_broker.app.settings import (
    CLIENT_VARIABLES,
    SERVICE_LINK_VARIABLE,
    TABLE,
    Address,
    Settings,
)
from anvilmq_common.settings import SettingsInvalid

OPEN = {"ANVILMQ_AUTH": "none"}


def read(*flags: str, **variables: str) -> Settings:
    return app_settings.read(
        list(flags), OPEN | {f"ANVILMQ_{name}": value for name, value in variables.items()}
    )


def problems(*flags: str, **variables: str) -> str:
    with pytest.raises(SettingsInvalid) as caught:
        read(*flags, **variables)
    return "\n".join(caught.value.problems)


def test_default_values() -> None:
    settings = read()
    assert settings.store == "libsql"
    assert settings.data_dir == "./anvilmq-data"
    assert settings.grpc_address == Address("127.0.0.1", 50051)
    assert settings.http_address == Address("127.0.0.1", 9090)
    assert settings.lock_wait == 0
    assert settings.durability == "full"
    assert settings.commit_interval == 0
    assert settings.grace == 25_000
    assert (settings.max_flow_depth, settings.max_flow_nodes, settings.max_flow_bulk) == (
        10,
        1000,
        100,
    )
    assert settings.max_payload_bytes == 1 << 20
    assert settings.max_queue_jobs == 0
    assert settings.gateways >= 1


def test_flag_overrides_variable_and_empty_variable_is_unset() -> None:
    assert read("--store", "memory", STORE="libsql").store == "memory"
    assert read(STORE="").store == "libsql"


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("GRACE", "110s", 110_000),
        ("GRACE", "2m", 120_000),
        ("LOCK_WAIT", "1h30m", 5_400_000),
        ("LOCK_WAIT", "250ms", 250),
        ("LOCK_WAIT", "0", 0),
        ("COMMIT_INTERVAL", "100ms", 100),
        ("MAX_PAYLOAD_BYTES", "2048", 2048),
        ("MAX_PAYLOAD_BYTES", "15MiB", 15 << 20),
        ("GRPC_ADDRESS", "127.0.0.1:0", Address("127.0.0.1", 0)),
        ("GRPC_ADDRESS", "[::1]:50051", Address("::1", 50051)),
        ("HTTP_ADDRESS", "[::]:9090", Address("::", 9090)),
        ("GATEWAYS", "3", 3),
        ("LOG_LEVEL", "debug", "debug"),
    ],
)
def test_valid_value_is_parsed(name: str, text: str, value: Any) -> None:
    assert getattr(read(**{name: text}), name.lower()) == value


@pytest.mark.parametrize(
    ("name", "text", "hint"),
    [
        ("GRACE", "25", "a duration with a unit"),
        ("GRACE", "soon", "a duration with a unit"),
        ("GRACE", "-1s", "a duration with a unit"),
        ("COMMIT_INTERVAL", "101ms", "from 0 to 100ms"),
        ("COMMIT_INTERVAL", "20", "such as 20ms"),
        ("STORE", "redis", "one of libsql, memory"),
        ("GRPC_ADDRESS", "50051", "host:port"),
        ("GRPC_ADDRESS", "::1:50051", "host:port"),
        ("GRPC_ADDRESS", "localhost:70000", "host:port"),
        ("MAX_PAYLOAD_BYTES", "1023", "from 1024"),
        ("MAX_PAYLOAD_BYTES", "16MiB", "from 1024 to 15728640"),
        ("MAX_PAYLOAD_BYTES", "1MB", "a number of bytes"),
        ("GATEWAYS", "0", "from 1"),
        ("GATEWAYS", "many", "a number from 1"),
        ("ALLOW_OPEN", "yes", "0 or 1"),
    ],
)
def test_invalid_value_error_names_the_variable_and_the_expected_format(
    name: str, text: str, hint: str
) -> None:
    message = problems(**{name: text})
    assert f"ANVILMQ_{name} is {text!r}" in message
    assert hint in message


def test_invalid_flag_error_names_the_flag() -> None:
    assert "--grace is '25'" in problems("--grace", "25")
    assert "--failover-timeout is '500ms'" in problems("--failover-timeout", "500ms")


def test_all_problems_are_reported_together() -> None:
    message = problems(GRACE="25", STORE="redis", DATADIR="/x")
    assert len(message.splitlines()) == 3


def test_unknown_variable_is_rejected_with_a_suggestion() -> None:
    assert (
        problems(DATADIR="/data")
        == "ANVILMQ_DATADIR is not a known setting; did you mean ANVILMQ_DATA_DIR?"
    )


@pytest.mark.parametrize("name", sorted(CLIENT_VARIABLES))
def test_client_variables_are_ignored(name: str) -> None:
    app_settings.read([], OPEN | {name: "x"})


@pytest.mark.parametrize(
    "name",
    [
        "ANVILMQ_PORT",
        "ANVILMQ_PORT_50051_TCP_ADDR",
        "ANVILMQ_SERVICE_HOST",
        "ANVILMQ_SERVICE_PORT_GRPC",
        "ANVILMQ_BROKER_PORT_50051_TCP",
        "ANVILMQ_HEADLESS_SERVICE_HOST",
    ],
)
def test_kubernetes_service_variables_are_ignored(name: str) -> None:
    app_settings.read([], OPEN | {name: "tcp://10.0.0.1:50051"})


def test_no_setting_collides_with_a_kubernetes_service_variable() -> None:
    assert [row.variable for row in TABLE if SERVICE_LINK_VARIABLE.match(row.variable)] == []


def test_variables_without_the_prefix_are_ignored() -> None:
    app_settings.read([], OPEN | {"PATH": "/bin", "ANVIL": "x"})


def test_disabling_auth_requires_loopback_or_allow_open() -> None:
    for address in ("0.0.0.0:50051", "[::]:50051", "10.0.0.1:50051", "broker:50051"):
        assert "ANVILMQ_ALLOW_OPEN=1" in problems(GRPC_ADDRESS=address)
        assert read(GRPC_ADDRESS=address, ALLOW_OPEN="1").auth == "none"
    for address in ("127.0.0.2:50051", "[::1]:50051", "localhost:50051"):
        assert read(GRPC_ADDRESS=address).auth == "none"


def test_token_auth_is_the_default_and_requires_a_readable_file(tmp_path: Path) -> None:
    with pytest.raises(SettingsInvalid, match="ANVILMQ_TOKENS_FILE is not set"):
        app_settings.read([], {})
    missing = tmp_path / "tokens.yaml"
    with pytest.raises(SettingsInvalid, match="not a readable file"):
        app_settings.read([], {"ANVILMQ_TOKENS_FILE": str(missing)})
    missing.write_text("[]")
    assert app_settings.read([], {"ANVILMQ_TOKENS_FILE": str(missing)}).auth == "token"


def test_incomplete_tls_configuration_is_rejected(tmp_path: Path) -> None:
    pem = tmp_path / "a.pem"
    pem.write_text("x")
    assert "must be set together" in problems(TLS_CERT_FILE=str(pem))
    assert "needs ANVILMQ_TLS_CERT_FILE" in problems(TLS_CLIENT_CA_FILE=str(pem))
    assert read(TLS_CERT_FILE=str(pem), TLS_KEY_FILE=str(pem)).tls_key_file == str(pem)


def test_the_help_names_every_flag_every_variable_and_every_default() -> None:
    text = " ".join(app_settings.parser().format_help().split())
    for row in TABLE:
        assert row.flag in text
        assert row.variable in text
        assert row.default_text() in text


def test_risky_settings_produce_warnings() -> None:
    assert len(app_settings.warnings(read(DURABILITY="relaxed"))) == 2


def test_address_is_formatted_as_host_and_port() -> None:
    assert [str(Address("::", 1)), str(Address("127.0.0.1", 2))] == ["[::]:1", "127.0.0.1:2"]


def test_help_shows_value_placeholders() -> None:
    shown = " ".join(app_settings.parser().format_usage().split())
    assert "[--auth token|none]" in shown
    assert "[--grace DURATION]" in shown
    assert "[--grpc-address HOST:PORT]" in shown


def test_postgres_store_requires_a_url():
    assert "requires ANVILMQ_POSTGRES_URL" in problems(STORE="postgres")
    assert (
        read(STORE="postgres", POSTGRES_URL="postgresql:///jobs").postgres_url
        == "postgresql:///jobs"
    )


def test_version_flag_prints_the_installed_version(capsys):
    with pytest.raises(SystemExit, match="0"):
        app_settings.parser().parse_args(["--version"])
    assert capsys.readouterr().out == f"anvilmq-broker {metadata.version('anvilmq')}\n"


def test_restart_grace_defaults_to_five_minutes_on_libsql() -> None:
    assert read().restart_grace == 300_000
    assert read(RESTART_GRACE="0").restart_grace == 0
    assert read(STORE="postgres", POSTGRES_URL="postgresql://db/jobs").restart_grace == 0


def test_restart_grace_is_limited_and_needs_a_volume() -> None:
    assert "it must be a duration from 0 to 1h" in problems(RESTART_GRACE="61m")
    on_postgres = problems(
        RESTART_GRACE="5m", STORE="postgres", POSTGRES_URL="postgresql://db/jobs"
    )
    assert "ANVILMQ_RESTART_GRACE requires ANVILMQ_STORE=libsql" in on_postgres


def test_optional_variable_is_a_default_that_is_ignored_if_unknown() -> None:
    optional = {"OPTIONAL_ANVILMQ_GRACE": "7s", "OPTIONAL_ANVILMQ_FROM_A_LATER_RELEASE": "1"}
    assert app_settings.read([], OPEN | optional).grace == 7_000
    assert app_settings.read([], OPEN | optional | {"ANVILMQ_GRACE": "9s"}).grace == 9_000
