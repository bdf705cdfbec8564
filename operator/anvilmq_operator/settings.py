"""The operator's settings. No other operator module reads the environment."""

import argparse
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec
import yaml

from anvilmq_common.settings import (
    BOOLEAN,
    LOG_LEVEL,
    SettingsInvalid,
    ValueType,
    build_parser,
    one_of,
    option,
    resolve,
    table_of,
)
from anvilmq_manifests import quantities
from anvilmq_operator import model

PREFIX: Final = "ANVILMQ_OPERATOR_"
SERVICE_ACCOUNT: Final = "/var/run/secrets/kubernetes.io/serviceaccount"


class Access(msgspec.Struct, frozen=True):
    """How to connect to the Kubernetes API server. The token file is reread because the kubelet
    rotates it.
    """

    server: str
    token_file: Path
    ca_file: Path
    kubeconfig: str = ""
    """If set, this file replaces the fields above."""
    context: str = ""


# Each parser's ValueError completes the message "<setting> is <value>; it must be ...".
def _parse_manager(text: str) -> str:
    namespace, slash, name = text.partition("/")
    if not (namespace and slash and name) or "/" in name:
        raise ValueError("NAMESPACE/RELEASE, such as anvilmq-system/anvilmq")
    return text


def _parse_list(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


def _parse_image(text: str) -> str:
    if not text:
        raise ValueError("a container image, such as example.com/anvilmq:1.0")
    return text


def _parse_address(text: str) -> tuple[str, int]:
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65_535:
        raise ValueError("HOST:PORT or :PORT, such as :8080 (port 0 picks a free port)")
    return host.strip("[]"), int(port)


def _parse_template(text: str) -> str:
    if ":" not in text.replace("{namespace}", ""):
        raise ValueError("HOST:PORT, where {namespace} is replaced by the Broker's namespace")
    return text


def _parse_seconds(text: str) -> float:
    try:
        seconds = float(text)
    except ValueError:
        seconds = 0.0
    if not 0.1 <= seconds <= 86_400:
        raise ValueError("a number of seconds between 0.1 and 86400")
    return seconds


def _parse_optional_seconds(text: str) -> float:
    """Parse a number of seconds. An empty value gives 0, which turns the setting off."""
    return _parse_seconds(text) if text else 0


def _parse_count(text: str) -> int:
    if not (text.isascii() and text.isdecimal()) or len(text) > 6:
        raise ValueError("a whole number between 0 and 999999")
    return int(text)


def _parse_cluster(text: str) -> str:
    if text and not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9 ._:/-]{0,99}", text):
        raise ValueError("up to 100 letters, digits, spaces and the characters . _ : / -")
    return text


def _parse_dashboard_url(text: str) -> str:
    pattern = r"(https?://([A-Za-z0-9._~:/%-]|\{namespace\})+)?"
    if len(text) > 256 or not re.fullmatch(pattern, text):
        raise ValueError(
            "a URL of up to 256 characters without a query, such as https://{namespace}.example.com"
        )
    return text


def _parse_proxy(text: str) -> str:
    if text and not re.fullmatch(r"https?://[A-Za-z0-9._-]+(:[0-9]{1,5})?/?", text):
        raise ValueError(
            "a URL without credentials or a path, such as http://proxy.example.com:3128"
        )
    return text


def _parse_defaults(text: str) -> model.BrokerDefaults:
    """Load the chart's `brokerDefaults` from a YAML file, if a path is given."""
    if not text:
        return model.BrokerDefaults()
    try:
        values = yaml.safe_load(Path(text).read_text(encoding="utf-8")) or {}
        defaults = msgspec.convert(values, model.BrokerDefaults)
        model.broker_spec({}, defaults, "default")
        if defaults.storage.size is not None:
            quantities.parse(defaults.storage.size)
    except (OSError, yaml.YAMLError, msgspec.ValidationError, ValueError) as error:
        raise ValueError(f"a YAML file of broker defaults ({error})") from None
    return defaults


def _parse_runner_defaults(text: str) -> model.RunnerDefaults:
    try:
        return msgspec.json.decode(text or "{}", type=model.RunnerDefaults)
    except msgspec.DecodeError as error:
        raise ValueError(f"a JSON object of runner defaults ({error})") from None


_SECONDS: Final = ValueType("SECONDS", _parse_seconds)


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The parsed settings, and the API server address and pod name that Kubernetes sets."""

    manager: str = option(
        ValueType("NAMESPACE/RELEASE", _parse_manager),
        "",
        "Namespace and release name of this installation, recorded as the owner of the objects that the "
        "operator creates. Required.",
    )
    watch_namespaces: tuple[str, ...] = option(
        ValueType("NAMESPACE", _parse_list),
        "",
        "Namespace to watch. Repeat the flag to watch several. By default, all namespaces are watched.",
        repeated_flag="--watch-namespace",
    )
    broker_image: str = option(
        ValueType("IMAGE", _parse_image),
        "",
        "Default container image for Brokers. Required.",
    )
    broker_defaults: model.BrokerDefaults = option(
        ValueType("FILE", _parse_defaults),
        "",
        "YAML file with defaults for Broker fields.",
    )
    max_concurrent_upgrades: int = option(
        ValueType("COUNT", _parse_count),
        "3",
        "Number of Brokers that get a new default image at a time, after the first has succeeded. With 0, all get it at once.",
    )
    upgrade_timeout_seconds: float = option(
        _SECONDS,
        "600",
        "Time limit for a broker's backup before its image changes, and then for becoming ready with the new image.",
    )
    broker_address: str = option(
        ValueType("HOST:PORT", _parse_template),
        "anvilmq.{namespace}.svc:50051",
        "Address of each namespace's broker. Change this when running outside the cluster.",
    )
    http_address: tuple[str, int] = option(
        ValueType("HOST:PORT", _parse_address),
        ":8080",
        "Address that serves /healthz, /readyz and /metrics.",
    )
    service_account: Path = option(
        ValueType("DIR", Path),
        SERVICE_ACCOUNT,
        "Directory that contains the token and ca.crt files. Change this when running outside the cluster.",
    )
    kubeconfig: str = option(
        ValueType("FILE", str),
        "",
        "Kubeconfig file to use instead of the pod's service account.",
    )
    context: str = option(
        ValueType("NAME", str),
        "",
        "Kubeconfig context. Defaults to the file's current context.",
    )
    log_level: str = option(LOG_LEVEL, "info", "Minimum severity of log messages.")
    log_format: str = option(
        one_of("json", "console"),
        "json",
        "Log format. Use 'console' for human-readable output.",
    )
    resync_seconds: float = option(
        _SECONDS,
        "60",
        "Interval between checks that each broker's state matches the custom resources in its namespace.",
    )
    watch_timeout_seconds: float = option(
        _SECONDS,
        "70",
        "Reconnect a Kubernetes API watch after this many seconds without activity.",
    )
    poll_seconds: float = option(
        _SECONDS,
        "5",
        "Initial interval for polling running flows and brokers that are not ready.",
    )
    implicit_brokers: bool = option(BOOLEAN, "1", "Set to 0 to never create a default Broker.")
    worker_pools: bool = option(BOOLEAN, "1", "Set to 0 to ignore WorkerPools.")
    runner_image: str = option(
        ValueType("IMAGE", str),
        "",
        "Image that runs the handlers of a WorkerPool. Use the operator's own image.",
    )
    runner_image_pull_policy: str = option(
        one_of("Always", "IfNotPresent", "Never"),
        "IfNotPresent",
        "Pull policy for the runner image.",
    )
    runner_defaults: model.RunnerDefaults = option(
        ValueType("JSON", _parse_runner_defaults),
        "",
        "Resources and placement of runners, in the format of the chart's runnerDefaults.",
    )
    inline_handlers: bool = option(
        BOOLEAN,
        "0",
        "Set to 1 to run the pods and HTTP requests in JobSchedulers and FlowTemplates. Without the chart's admission "
        "policy, anyone who can edit those resources can then create pods.",
    )
    implicit_broker_seconds: float = option(
        _SECONDS,
        "5",
        "Delay before creating a default Broker in a namespace that needs one.",
    )
    notice_secret: str = option(
        ValueType("DIR", str),
        "",
        "Directory with the file url, and optionally authorization and format, of the receiver of notices.",
    )
    notice_hosts: tuple[str, ...] = option(
        ValueType("HOST,...", _parse_list),
        "",
        "Hosts to which a namespace can send its notices with its own Secret, anvilmq-notices.",
    )
    notice_errors: bool = option(
        BOOLEAN,
        "0",
        "Set to 1 to include error messages in the changes of a notice.",
    )
    notice_problems: bool = option(
        BOOLEAN,
        "1",
        "Set to 0 to send notices only about Kubernetes resources, and not about a broker's other problems.",
    )
    notice_interval_seconds: float = option(
        _SECONDS,
        "60",
        "Minimum interval between the notices of one namespace.",
    )
    notice_settle_seconds: float = option(
        _SECONDS,
        "300",
        "Time for which a resource must be unready, a run stuck, or a JobScheduler healthy again, before a notice reports it.",
    )
    notice_repeat_seconds: float = option(
        ValueType("SECONDS", _parse_optional_seconds),
        "",
        "Interval at which the notice of a lasting problem is repeated.",
    )
    notice_cluster: str = option(
        ValueType("NAME", _parse_cluster), "", "Name of this cluster in notices."
    )
    notice_dashboard_url: str = option(
        ValueType("URL", _parse_dashboard_url),
        "",
        "Address of the dashboard, for the links in notices. It can contain {namespace}.",
    )
    notice_proxy: str = option(
        ValueType("URL", _parse_proxy),
        "",
        "HTTP proxy for notices. Names without a dot, or ending in .svc, bypass it.",
    )
    access: Access
    pod_name: str
    kinds: tuple[str, ...]

    @property
    def runs_handlers(self) -> bool:
        """Whether JobSchedulers and FlowTemplates can contain pods and HTTP requests."""
        return self.inline_handlers and model.WORKER_POOL in self.kinds

    @property
    def is_clusterwide(self) -> bool:
        """Whether the operator watches all namespaces."""
        return not self.watch_namespaces


TABLE: Final = table_of(PREFIX, Settings)


def read(
    arguments: Sequence[str] | None = None, environ: Mapping[str, str] | None = None
) -> Settings:
    """Read the settings from the given arguments and environment, which default to those of the
    process.

    Raises:
        SettingsInvalid: One or more settings are invalid.
        SystemExit: The arguments contain --help or an unknown flag.
    """
    environ = os.environ if environ is None else environ
    # The operator treats an empty flag as unset, like an empty variable.
    flags = {
        name: value
        for name, value in vars(parser().parse_args(arguments)).items()
        if value not in ("", [""])
    }
    values, problems = resolve(TABLE, flags, environ)
    server = api_server(environ)
    kubeconfig, context = values["kubeconfig"], values["context"]
    if context and not kubeconfig:
        problems.append("--context requires --kubeconfig")
    if not (server or kubeconfig):
        problems.append("KUBERNETES_SERVICE_HOST is not set; run in a pod, or pass --kubeconfig")
    if problems:
        raise SettingsInvalid(problems)
    account = values["service_account"]
    disabled = () if values["worker_pools"] else (model.WORKER_POOL,)
    return Settings(
        access=Access(server, account / "token", account / "ca.crt", kubeconfig, context),
        pod_name=environ.get("HOSTNAME", ""),
        kinds=tuple(kind for kind in model.KINDS if kind not in disabled),
        **values,
    )


def parser() -> argparse.ArgumentParser:
    """Create the command-line parser for `anvilmq-operator`."""
    return build_parser(
        TABLE,
        "anvilmq-operator",
        "Run the AnvilMQ operator. It stops on SIGTERM and resumes unfinished work when it restarts.",
        "The exit code is 0 after a clean shutdown, 1 after a failure, 2 for a usage error, and 78 for invalid settings.",
    )


def api_server(environ: Mapping[str, str]) -> str:
    """Return the API server's URL, or an empty string outside a pod."""
    host, port = (
        environ.get("KUBERNETES_SERVICE_HOST", ""),
        environ.get("KUBERNETES_SERVICE_PORT", "443"),
    )
    if not host:
        return ""
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
