"""The settings of the operator: one table, one frozen value, the only reader of its environment.

Each setting is a flag and the variable named beside it; the flag wins. An empty variable counts as not set.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec
import yaml

from anvilmq_operator import model
from anvilmq_operator.errors import SettingsInvalid
from anvilmq_operator.plan import drift

PREFIX: Final = "ANVILMQ_OPERATOR_"
SERVICE_ACCOUNT: Final = "/var/run/secrets/kubernetes.io/serviceaccount"


class Access(msgspec.Struct, frozen=True):
    """The way to the API server. The token is read from its file again and again, since it is renewed there."""

    server: str
    token_file: Path
    ca_file: Path


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """All settings in effect.

    manager: `<release namespace>/<release name>`, by which our definitions are told from those of others.
    watch_namespaces: empty = all of the cluster. broker_address: with `{namespace}` in it.
    """

    manager: str
    watch_namespaces: tuple[str, ...]
    broker_image: str
    broker_defaults: model.BrokerDefaults
    broker_address: str
    http_address: tuple[str, int]
    access: Access
    log_level: str
    log_format: str
    pod_name: str = ""
    resync_seconds: float = 60.0
    watch_timeout_seconds: float = 70.0
    poll_seconds: float = 5.0
    implicit_broker_seconds: float = 5.0

    @property
    def is_clusterwide(self) -> bool:
        """Whether every namespace is ours."""
        return not self.watch_namespaces


class Setting(msgspec.Struct, frozen=True):
    """One row of the table. help: one sentence. shown: how its value is written, in the usage."""

    flag: str
    variable: str
    default: str
    help: str
    parse: Callable[[str], Any]
    shown: str


def _parse_manager(text: str) -> str:
    namespace, slash, name = text.partition("/")
    if not (namespace and slash and name) or "/" in name:
        raise ValueError("NAMESPACE/RELEASE, such as anvilmq-system/anvilmq")
    return text


def _parse_namespaces(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


def _parse_text(text: str) -> str:
    if not text:
        raise ValueError("given")
    return text


def _parse_address(text: str) -> tuple[str, int]:
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65_535:
        raise ValueError("HOST:PORT or :PORT, such as :8080; port 0 takes any free one")
    return host.strip("[]"), int(port)


def _parse_template(text: str) -> str:
    if ":" not in text.replace("{namespace}", ""):
        raise ValueError("HOST:PORT, in which {namespace} stands for the Broker's namespace")
    return text


def _parse_seconds(text: str) -> float:
    try:
        seconds = float(text)
    except ValueError:
        seconds = 0.0
    if not 0.1 <= seconds <= 86_400:
        raise ValueError("a number of seconds between 0.1 and 86400")
    return seconds


def _one_of(*words: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if text not in words:
            raise ValueError(f"one of {', '.join(words)}")
        return text

    return parse


def _parse_defaults(text: str) -> model.BrokerDefaults:
    """The chart's `brokerDefaults`, from a YAML file; "" = none."""
    if not text:
        return model.BrokerDefaults()
    try:
        values = yaml.safe_load(Path(text).read_text(encoding="utf-8")) or {}
        defaults = msgspec.convert(values, model.BrokerDefaults)
        if defaults.storage.size is not None:
            drift.quantity(defaults.storage.size)
    except (OSError, yaml.YAMLError, msgspec.ValidationError, ValueError) as error:
        raise ValueError(f"a YAML file of broker defaults ({error})") from None
    return defaults


TABLE: Final[tuple[Setting, ...]] = (
    Setting("--manager", PREFIX + "MANAGER", "", "NAMESPACE/RELEASE of this installation.", _parse_manager, "NAMESPACE/RELEASE"),
    Setting(
        "--watch-namespace", PREFIX + "WATCH_NAMESPACES", "",
        "Namespace to look after, may be repeated; none: the whole cluster.", _parse_namespaces, "NAMESPACE",
    ),
    Setting("--broker-image", PREFIX + "BROKER_IMAGE", "", "Image of Brokers that name none.", _parse_text, "IMAGE"),
    Setting("--broker-defaults", PREFIX + "BROKER_DEFAULTS", "", "YAML file of what Brokers do not say.", _parse_defaults, "FILE"),
    Setting(
        "--broker-address", PREFIX + "BROKER_ADDRESS", "anvilmq.{namespace}.svc:50051",
        "Where a namespace's broker is reached; for an operator outside of the cluster.", _parse_template, "HOST:PORT",
    ),
    Setting("--http-address", PREFIX + "HTTP_ADDRESS", ":8080", "Where /healthz, /readyz and /metrics are.", _parse_address, "HOST:PORT"),
    Setting(
        "--service-account", PREFIX + "SERVICE_ACCOUNT", SERVICE_ACCOUNT,
        "Folder with token and ca.crt; for an operator outside of the cluster.", _parse_text, "FOLDER",
    ),
    Setting(
        "--log-level", PREFIX + "LOG_LEVEL", "info",
        "Least important lines to print.", _one_of("debug", "info", "warning", "error"), "debug|info|warning|error",
    ),
    Setting("--log-format", PREFIX + "LOG_FORMAT", "json", "json, or console with colours.", _one_of("json", "console"), "json|console"),
    Setting(
        "--resync-seconds", PREFIX + "RESYNC_SECONDS", "60",
        "Interval between comparisons of each namespace with its broker.", _parse_seconds, "SECONDS",
    ),
    Setting(
        "--watch-timeout-seconds", PREFIX + "WATCH_TIMEOUT_SECONDS", "70",
        "Reconnect a watch that has been silent for this long.", _parse_seconds, "SECONDS",
    ),
    Setting(
        "--poll-seconds", PREFIX + "POLL_SECONDS", "5",
        "Initial interval for polling running flows and brokers that are not ready.", _parse_seconds, "SECONDS",
    ),
    Setting(
        "--implicit-broker-seconds", PREFIX + "IMPLICIT_BROKER_SECONDS", "5",
        "Delay before creating a default Broker in a namespace that needs one.", _parse_seconds, "SECONDS",
    ),
)  # fmt: skip


def read(arguments: Sequence[str] | None = None, environ: Mapping[str, str] | None = None) -> Settings:
    """The settings in effect: flags, else the environment, else the defaults.

    arguments, environ: None = the process's own. Raises SettingsInvalid; --help and a wrong flag exit as argparse does.
    """
    environ = os.environ if environ is None else environ
    flags = vars(parser().parse_args(arguments))
    values: dict[str, Any] = {}
    faults = []
    for setting in TABLE:
        name = _name(setting)
        given = flags[name]
        source = setting.flag if given else setting.variable
        text = (
            (",".join(given) if isinstance(given, list) else given) or environ.get(setting.variable) or setting.default
        )
        try:
            values[name] = setting.parse(text)
        except ValueError as error:
            faults.append(f"{source} is {text!r}; it must be {error}")
    server = _server(environ)
    if not server:
        faults.append("KUBERNETES_SERVICE_HOST is not set; Kubernetes sets it in every pod")
    if faults:
        raise SettingsInvalid(faults)
    folder = Path(values.pop("service_account"))
    values["watch_namespaces"] = values.pop("watch_namespace")
    return Settings(
        access=Access(server, folder / "token", folder / "ca.crt"), pod_name=environ.get("HOSTNAME", ""), **values
    )


def parser() -> argparse.ArgumentParser:
    """The command line of `anvilmq-operator`."""
    top = argparse.ArgumentParser(
        prog="anvilmq-operator",
        description="The AnvilMQ operator. Stops on SIGTERM; whatever it was at is taken up again at the next start.",
        epilog="Exit codes: 0 stopped, 1 failed, 78 wrong settings.",
        allow_abbrev=False,
    )
    for setting in TABLE:
        default = setting.default or "none"
        top.add_argument(
            setting.flag,
            dest=_name(setting),
            metavar=setting.shown,
            action="append" if setting.flag == "--watch-namespace" else "store",
            help=f"{setting.help} [{setting.variable}, default {default}]",
        )
    return top


def _name(setting: Setting) -> str:
    return setting.flag.removeprefix("--").replace("-", "_")


def _server(environ: Mapping[str, str]) -> str:
    host, port = environ.get("KUBERNETES_SERVICE_HOST", ""), environ.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        return ""
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
