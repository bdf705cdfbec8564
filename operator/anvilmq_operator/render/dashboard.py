"""Renders the web dashboard. Its pod has no token, unless groups of users are mapped to tokens."""

from typing import Any, Final

from anvilmq_operator import model
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.render import names as n
from anvilmq_operator.render import network, pod, revisions
from anvilmq_operator.render.revisions import Revision
from anvilmq_pods import parts

_COMPONENT: Final = "dashboard"
_SELECTOR: Final = {**n.SELECTOR, n.COMPONENT: _COMPONENT}
_DEFAULT_RESOURCES: Final = {
    "requests": {"cpu": "50m", "memory": "96Mi"},
    "limits": {"memory": "256Mi"},
}
_CA_HASH: Final = f"{model.GROUP}/ca-hash"


def objects(
    names: n.Names, broker: EffectiveBroker, ca: str | None, revision: Revision
) -> list[dict[str, Any]]:
    """Render the manifests if the dashboard is enabled. `ca` is the broker's CA certificate."""
    if not broker.spec.dashboard.enabled:
        return []
    metadata = names.metadata(n.DASHBOARD, labels={**n.LABELS, **_SELECTOR})
    port = {
        "name": "http",
        "port": n.DASHBOARD_PORT,
        "protocol": "TCP",
        "targetPort": "http",
        "appProtocol": "http",
    }
    service = {"type": "ClusterIP", "selector": _SELECTOR, "ports": [port]}
    deployment = {
        # Sessions are kept in memory, so there is only one replica.
        "replicas": 0 if broker.spec.suspend else 1,
        "revisionHistoryLimit": 3,
        "selector": {"matchLabels": _SELECTOR},
        "template": revisions.apply(_template(names, broker, ca), revision),
    }
    policies = []
    if broker.spec.network_policy.enabled:
        # Without a policy of its own, the dashboard would be a way around the broker's.
        rule = network.allow("http", {"podSelector": {}}, *broker.spec.network_policy.from_)
        policies.append(network.ingress_policy(metadata, _SELECTOR, [rule]))
    return [
        *policies,
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": service},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": deployment},
    ]


def _template(names: n.Names, broker: EffectiveBroker, ca: str | None) -> dict[str, Any]:
    """Render the dashboard's pod template. `ca` is the broker's CA certificate."""
    options = broker.spec.dashboard
    metadata = pod.metadata(broker, _COMPONENT)
    settings = {"ANVILMQ_URL": names.uri(tls=broker.spec.tls.enabled)}
    if options.api:
        settings["ANVILMQ_DASHBOARD_API"] = "1"
    if options.log_url:
        # Escape each $ as $$, so that Kubernetes does not expand $(NAME) in the URL.
        settings["ANVILMQ_DASHBOARD_LOG_URL"] = options.log_url.replace("$", "$$")
    volumes = []
    if broker.spec.tls.enabled and ca:
        volumes.append(pod.secret_volume("ca", n.BINDING, "ca.crt"))
        settings["ANVILMQ_CA_FILE"] = f"{pod.secret_path('ca')}/ca.crt"
        # Replace the pod when the CA changes, because open channels do not reload it.
        pod.annotate(metadata, _CA_HASH, parts.fingerprint(ca))
    if broker.spec.backup and broker.spec.backup.s3:
        # The dashboard shares the broker's ServiceAccount, but must not get its credentials for the
        # backups.
        pod.annotate(metadata, "eks.amazonaws.com/skip-containers", _COMPONENT)
    volumes += [
        pod.secret_volume(f"group-{index}", item.secret_name, "token")
        for index, item in enumerate(options.group_tokens)
    ]
    container = pod.container(
        broker,
        _COMPONENT,
        pod.secret_mounts(volumes),
        command=["anvilmq", "dashboard"],
        args=_arguments(names, broker),
        env=parts.env(settings),
        ports=[{"name": "http", "containerPort": n.DASHBOARD_PORT, "protocol": "TCP"}],
        readinessProbe=pod.probe("/healthz", period=5, failures=3),
        livenessProbe=pod.probe("/healthz", period=10, failures=12),
    )
    container["resources"] = options.resources or _DEFAULT_RESOURCES
    return {"metadata": metadata, "spec": pod.auxiliary_spec(broker, container, volumes)}


def _arguments(names: n.Names, broker: EffectiveBroker) -> list[str]:
    """Return the command-line arguments of `anvilmq dashboard`."""
    options = broker.spec.dashboard
    service = names.dashboard_host
    hosts = (
        n.DASHBOARD,
        service.removesuffix(".svc"),
        service,
        f"{service}.cluster.local",
        *options.allowed_hosts,
    )
    arguments = ["--host=::", f"--port={n.DASHBOARD_PORT}"]
    arguments += [f"--allowed-host={host}" for host in hosts]
    if options.allow_anonymous:
        arguments.append("--allow-anonymous")
    if options.base_path:
        arguments.append(f"--base-path={options.base_path}")
    arguments += [f"--trusted-proxy={cidr}" for cidr in options.trusted_proxies]
    if options.token_header:
        arguments.append(f"--token-header={options.token_header}")
    if options.groups_header:
        arguments.append(f"--groups-header={options.groups_header}")
    for index, group_token in enumerate(options.group_tokens):
        directory = pod.secret_path(f"group-{index}")
        arguments.append(f"--group-token={group_token.group}={directory}/token")
    return arguments
