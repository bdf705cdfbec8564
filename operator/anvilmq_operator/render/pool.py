"""Renders a WorkerPool's Deployment, and a pod-creating runner's ServiceAccount and RoleBinding."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq_operator import model
from anvilmq_operator.pools import PoolSpec, RunnerConfig
from anvilmq_operator.render import names as n
from anvilmq_operator.render import pod
from anvilmq_pods import parts
from anvilmq_pods.handlers import POOL_LABEL, Pool, pool_owner

CONTAINER: Final = "worker"
RUNNER_ROLE: Final = "anvilmq-runner"
READ_ONLY_ROLE: Final = "anvilmq-runner-read-only"
CONFIG_FILE: Final = f"{pod.secret_path('runner')}/config"
HTTP_PORT: Final = 8081
MEMORY_LIMIT: Final = "RUNNER_MEMORY_LIMIT_MIB"
HANDOVER_S: Final = 120
"""How long a runner that is stopping waits for the broker, to release the jobs of its pods."""

_CONFIG: Final = f"{model.GROUP}/runner-config"
_URL: Final = "ANVILMQ_URL"
_CA_HASH: Final = f"{model.GROUP}/ca-hash"
_TEMPLATE_HASH: Final = f"{model.GROUP}/template-hash"
_MAX_CONFIG_BYTES: Final = 240 << 10
"""All of an object's annotations must fit in 256 KiB."""
_EXIT_MARGIN_S: Final = 10
"""Time after the grace period for a worker to release its remaining jobs and exit."""
_RUNNER_RESOURCES: Final = {"requests": {"cpu": "50m", "memory": "128Mi"}}


class Environment(msgspec.Struct, frozen=True):
    """The inputs to rendering that do not come from the pool.

    Attributes:
        url: The broker's URL.
        ca: The broker's CA certificate, if it has one.
        role_kind: Whether the chart defines the runner's permissions in a Role or a ClusterRole.
    """

    url: str
    ca: str
    runner_image: str
    runner_image_pull_policy: str
    role_kind: str
    defaults: model.BrokerDefaults
    runner: model.RunnerDefaults = model.RunnerDefaults()
    declines_injection: bool = True


class RunnerRelease(msgspec.Struct, frozen=True, omit_defaults=True):
    """The operator's settings that reach a runner's pod.

    Attributes:
        declines_injection: False for a runner that has yet to take its turn for that annotation.
    """

    image: str
    pull_policy: str
    defaults: model.BrokerDefaults = model.BrokerDefaults()
    runner: model.RunnerDefaults = model.RunnerDefaults()
    declines_injection: bool = False

    @classmethod
    def of(
        cls,
        image: str,
        pull_policy: str,
        defaults: model.BrokerDefaults,
        runner: model.RunnerDefaults,
    ) -> RunnerRelease:
        """Build a release from the operator's settings, without those that a runner's pod
        ignores.
        """
        used = model.BrokerDefaults(
            image_pull_secrets=defaults.image_pull_secrets,
            common_labels=defaults.common_labels,
            pod_template=model.PodTemplate(security_context=defaults.pod_template.security_context),
        )
        # The concurrency is a field of the managed pool.
        placement = msgspec.structs.replace(runner, concurrency=model.RunnerDefaults().concurrency)
        return cls(image, pull_policy, used, placement, declines_injection=True)

    def applied_to(self, environment: Environment) -> Environment:
        """Return an environment that renders a runner of this release."""
        return msgspec.structs.replace(
            environment,
            runner_image=self.image,
            runner_image_pull_policy=self.pull_policy,
            defaults=self.defaults,
            runner=self.runner,
            declines_injection=self.declines_injection,
        )


def runner_image(live_deployment: Mapping[str, Any]) -> str | None:
    """Return the image of a pool's runner, or None if the pool runs the user's own worker."""
    template = live_deployment["spec"]["template"]
    if _CONFIG not in (template["metadata"].get("annotations") or {}):
        return None
    images = (one["image"] for one in template["spec"]["containers"] if one["name"] == CONTAINER)
    return next(images, None)


def declines_injection(live_deployment: Mapping[str, Any]) -> bool:
    """Return whether a pool's pods opt out of OpenTelemetry's injection."""
    annotations = live_deployment["spec"]["template"]["metadata"].get("annotations") or {}
    return annotations.get(pod.INJECT_PYTHON) == "false"


def object_name(pool: str) -> str:
    """Return the name of the pool's Deployment, ServiceAccount and RoleBinding."""
    return f"anvilmq-pool-{pool}"


def selector(pool: str) -> dict[str, str]:
    """Return the labels that select the pool's workers. Never change them, because a selector is
    immutable.
    """
    return {"app.kubernetes.io/name": "anvilmq", n.COMPONENT: "worker", POOL_LABEL: pool}


def is_up_to_date(worker: Mapping[str, Any], live_deployment: Mapping[str, Any]) -> bool:
    """Return whether a pod was created from the Deployment's current template."""
    ours, theirs = (
        item["metadata"].get("annotations", {})
        for item in (worker, live_deployment["spec"]["template"])
    )
    return bool(ours.get(_TEMPLATE_HASH) == theirs.get(_TEMPLATE_HASH))


def headers_directory(secret: str) -> str:
    """Return the directory at which a runner finds the keys of a Secret."""
    return pod.secret_path(_headers_volume(secret))


def role_for(spec: PoolSpec, live_binding: Mapping[str, Any] | None) -> str:
    """Return the name of the runner's role. Only a pool that has had pods can create Jobs.

    It keeps that role after its last pod handler is removed, because a pinned run can still need
    the pod.
    """
    has_had_pods = live_binding is not None and live_binding["roleRef"]["name"] == RUNNER_ROLE
    return RUNNER_ROLE if spec.runs_pods or has_had_pods else READ_ONLY_ROLE


def permissions(
    pool: Pool, environment: Environment, role: str = RUNNER_ROLE
) -> list[dict[str, Any]]:
    """Render the objects that give a runner a role in its namespace."""
    metadata, api_group = _metadata(pool, environment), "rbac.authorization.k8s.io"
    binding = {
        "roleRef": {"apiGroup": api_group, "kind": environment.role_kind, "name": role},
        "subjects": [
            {"kind": "ServiceAccount", "name": metadata["name"], "namespace": pool.namespace}
        ],
    }
    return [
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata},
        {"apiVersion": f"{api_group}/v1", "kind": "RoleBinding", "metadata": metadata, **binding},
    ]


def deployment(
    pool: Pool, spec: PoolSpec, environment: Environment, replicas: int
) -> dict[str, Any]:
    """Render a pool's Deployment. Raises Malformed."""
    if spec.runs_pods:
        # A runner that runs its jobs in pods stops before its replacement starts. Otherwise, the
        # new one could fill its slots with new jobs, and have no room to adopt the old one's pods.
        rolling_update: dict[str, int | str] = {"maxSurge": 0, "maxUnavailable": 1}
    else:
        rolling_update = {"maxSurge": "25%", "maxUnavailable": 0}
    template = _merged_template(pool, spec, environment)
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": _metadata(pool, environment),
        "spec": {
            "replicas": replicas,
            "revisionHistoryLimit": 3,
            "selector": {"matchLabels": selector(pool.name)},
            "strategy": {"type": "RollingUpdate", "rollingUpdate": rolling_update},
            "template": template,
        },
    }


def _merged_template(pool: Pool, spec: PoolSpec, environment: Environment) -> dict[str, Any]:
    """Merge the user's `spec.podTemplate` over the generated pod template. Raises Malformed."""
    template: dict[str, Any] = _overlay(_template(pool, spec, environment), spec.pod_template)
    for name in ("labels", "annotations"):
        if not isinstance(template["metadata"].get(name, {}), dict):
            raise model.Malformed(f"spec.podTemplate.metadata.{name}: must be a map")
    template["metadata"]["labels"] |= selector(pool.name)
    if spec.handlers:
        # This pod is the operator's runner, which should be replaced soon if its node is lost.
        _validate_tolerations(template["spec"].get("tolerations"))
        pod.leave_lost_nodes(template["spec"])
    # The hash lets `is_up_to_date` tell whether a pod was created from this template.
    template["metadata"]["annotations"] = {
        **template["metadata"].get("annotations", {}),
        _TEMPLATE_HASH: parts.fingerprint(template),
    }
    if spec.needs_account and template["spec"]["serviceAccountName"] != object_name(pool.name):
        raise model.Malformed(
            "spec.podTemplate.spec.serviceAccountName: a runner of pods uses its own "
            "ServiceAccount; set serviceAccountName in the handler's pod instead"
        )
    # The API server copies the name to this deprecated field, and would restore a removed name from
    # there. It is added after the hash, because it never changes the pod by itself.
    template["spec"].setdefault("serviceAccount", template["spec"].get("serviceAccountName", ""))
    return template


def _validate_tolerations(tolerations: object) -> None:
    """Raise Malformed unless the user's tolerations are unset or a list of flat maps."""
    try:
        msgspec.convert(tolerations, list[dict[str, str | int | None]] | None)
    except msgspec.ValidationError as error:
        raise model.Malformed(f"spec.podTemplate.spec.tolerations: {error}") from None


def _labels(pool: Pool, environment: Environment) -> dict[str, str]:
    return environment.defaults.common_labels | selector(pool.name) | {n.MANAGED_BY: n.MANAGER}


def _metadata(pool: Pool, environment: Environment) -> dict[str, Any]:
    return {
        "name": object_name(pool.name),
        "namespace": pool.namespace,
        "labels": _labels(pool, environment),
        "ownerReferences": [pool_owner(pool.name, pool.uid)],
    }


def _template(pool: Pool, spec: PoolSpec, environment: Environment) -> dict[str, Any]:
    """Render the pod template of a pool.

    A pool with `handlers` runs the operator's runner, and any other runs the user's own worker.
    """
    metadata: dict[str, Any] = {"labels": _labels(pool, environment)}
    volumes = [_secret_volume("token", spec.token_secret_name or n.BINDING, "token")]
    if spec.handlers and pool.is_managed(spec.handlers):
        # This is the pool that the operator creates itself. Its runner needs no list of queues,
        # because its handlers name them. It needs its memory limit, to compute its concurrency.
        limit = {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}
        spec = msgspec.structs.replace(
            spec, queues=(), env=(*spec.env, {"name": MEMORY_LIMIT, "valueFrom": limit})
        )
    if environment.ca:
        volumes.append(_secret_volume("ca", n.BINDING, "ca.crt"))
        # Replace the pods when the CA changes, because open channels do not reload it.
        pod.annotate(metadata, _CA_HASH, parts.fingerprint(environment.ca))
    if spec.handlers:
        pod.annotate(metadata, _CONFIG, _runner_config(pool, spec))
        volumes += _runner_volumes(spec)
        if environment.declines_injection:
            pod.decline_injection(metadata)
    return {"metadata": metadata, "spec": _pod_spec(pool, spec, environment, volumes)}


def _pod_spec(
    pool: Pool, spec: PoolSpec, environment: Environment, volumes: list[dict[str, Any]]
) -> dict[str, Any]:
    """Render the spec of a pool's pods. A pool with `handlers` also gets the runner's defaults."""
    container = _container(pool, spec, environment, volumes)
    pod_spec: dict[str, Any] = {}
    if spec.needs_account:
        pod_spec["serviceAccountName"] = object_name(pool.name)
    pod_spec |= {
        "automountServiceAccountToken": spec.needs_account,
        # Service links would inject variables such as ANVILMQ_PORT, which look like settings.
        "enableServiceLinks": False,
        # Share the process namespace so that the worker is not PID 1. PID 1 ignores SIGTERM until
        # it installs a signal handler, so a worker that is deleted while starting would miss the
        # signal and keep taking jobs for the whole grace period.
        "shareProcessNamespace": True,
        "terminationGracePeriodSeconds": _grace_s(spec) + _EXIT_MARGIN_S,
        "securityContext": pod.security(environment.defaults.pod_template.security_context),
        "containers": [container],
        "volumes": volumes,
    }
    pull_secrets = spec.image_pull_secrets
    if spec.handlers:
        pull_secrets = pull_secrets or environment.defaults.image_pull_secrets
    if pull_secrets:
        pod_spec["imagePullSecrets"] = [{"name": secret.name} for secret in pull_secrets]
    if spec.handlers:
        pod_spec |= _placement(environment.runner)
    return pod_spec


def _container(
    pool: Pool, spec: PoolSpec, environment: Environment, volumes: list[dict[str, Any]]
) -> dict[str, Any]:
    """Render the operator's runner if the pool has `handlers`, or else the user's worker.

    Empty fields are left out.
    """
    program = _runner(spec, environment) if spec.handlers else _worker(pool, spec)
    generated_env = parts.env(_variables(spec, environment))
    container: dict[str, Any] = {
        "name": CONTAINER,
        **program,
        "env": _overlay(generated_env, list(spec.env)),
        "volumeMounts": pod.secret_mounts(volumes),
        "securityContext": pod.container_security(read_only=bool(spec.handlers)),
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }
    if not spec.command:  # A custom command may not serve the health endpoints.
        container |= _probes()
    return {key: value for key, value in container.items() if value}


def overrides_broker(spec: PoolSpec) -> bool:
    """Return whether the pool sets its own URL, and so may serve another namespace's broker."""
    variables = list(spec.env)
    # The API server does not validate the template, so it can have any shape.
    match spec.pod_template:
        case {"spec": {"containers": containers}} if _is_named(containers):
            for container in containers:
                if _is_named(container.get("env")):
                    variables += container["env"]
    return any(variable.get("name") == _URL for variable in variables)


def _variables(spec: PoolSpec, environment: Environment) -> dict[str, str]:
    """Return the environment variables that configure a pool's worker or runner."""
    variables = {
        _URL: environment.url,
        # Unlike a variable, a file is updated when the token is rotated.
        "ANVILMQ_TOKEN_FILE": f"{pod.secret_path('anvilmq-token')}/token",
        "ANVILMQ_GRACE": f"{_grace_s(spec)}s",
    }
    if spec.queues:
        variables["ANVILMQ_QUEUES"] = ",".join(spec.queues)
    variables["ANVILMQ_CONCURRENCY"] = str(spec.concurrency)
    if environment.ca:
        variables["ANVILMQ_CA_FILE"] = f"{pod.secret_path('anvilmq-ca')}/ca.crt"
    return variables


def _grace_s(spec: PoolSpec) -> int:
    """Return how long a stopping worker or runner has to finish its jobs.

    A runner with only pod handlers leaves its pods for the next runner, so it needs at most
    HANDOVER_S. A longer period would delay the deletion of the namespace.
    """
    has_only_pods = spec.handlers and not any(handler.http for handler in spec.handlers)
    return min(spec.grace_seconds, HANDOVER_S) if has_only_pods else spec.grace_seconds


def _placement(runner: model.RunnerDefaults) -> dict[str, Any]:
    """Return the fields of a pod's spec that control a runner's scheduling, except empty ones."""
    placement = {
        "nodeSelector": pod.LINUX | (runner.node_selector or {}),
        "tolerations": runner.tolerations,
        "priorityClassName": runner.priority_class_name,
    }
    return {key: value for key, value in placement.items() if value}


def _worker(pool: Pool, spec: PoolSpec) -> dict[str, Any]:
    flags = [
        f"--queues={','.join(spec.queues)}",
        f"--concurrency={spec.concurrency}",
        f"--http=:{HTTP_PORT}",
        f"--name={pool.worker_name}",
    ]
    return {
        "image": spec.image,
        "imagePullPolicy": spec.image_pull_policy,
        "command": list(spec.command) or ["anvilmq", "worker", "run", spec.app, *flags],
        "resources": spec.resources,
    }


def _runner(spec: PoolSpec, environment: Environment) -> dict[str, Any]:
    if not environment.runner_image:
        raise model.Malformed(
            "spec.handlers: the operator has no runner image; start it with --runner-image"
        )
    # The chart sets Never for an unpublished image name, which a pool must not override.
    policy = environment.runner_image_pull_policy
    return {
        "image": environment.runner_image,
        "imagePullPolicy": policy if policy == "Never" else spec.image_pull_policy or policy,
        "command": ["python3", "-m", "anvilmq_operator.runner"],
        "resources": (environment.runner.resources or _RUNNER_RESOURCES)
        if spec.resources is None
        else spec.resources,
    }


def _probes() -> dict[str, Any]:
    return {
        "ports": [{"name": "http", "containerPort": HTTP_PORT, "protocol": "TCP"}],
        # The server starts only after the app has been imported, which can be slow.
        "startupProbe": pod.probe("/healthz", period=1, failures=600),
        "readinessProbe": pod.probe("/readyz", period=5, failures=3),
        "livenessProbe": pod.probe("/healthz", period=10, failures=12),
    }


def _runner_config(pool: Pool, spec: PoolSpec) -> str:
    # A managed runner that can reach Kubernetes reads its handlers from the pool, so that a change
    # does not replace it.
    handlers = () if spec.needs_account and pool.is_managed(spec.handlers) else spec.handlers
    config = RunnerConfig(pool, spec.queues, spec.concurrency, handlers).encode()
    if len(config) > _MAX_CONFIG_BYTES:
        raise model.Malformed(
            "spec.handlers: the handlers are too large for one pool; split them into several pools"
        )
    return config


def _runner_volumes(spec: PoolSpec) -> list[dict[str, Any]]:
    """Return the volumes for the runner's configuration, and for its HTTP handlers' Secrets."""
    secrets = {name for item in spec.handlers if item.http for name in item.http.secrets}
    # Handlers that have an `owner` come from JobSchedulers and FlowTemplates, which all share one
    # runner. Make their Secrets optional, so that one missing Secret does not keep that runner from
    # starting.
    optional = {"optional": True} if any(item.owner for item in spec.handlers) else {}
    return [
        parts.annotation_volume("runner", _CONFIG, "config"),
        *(
            {"name": _headers_volume(name), "secret": {"secretName": name, **optional}}
            for name in sorted(secrets)
        ),
    ]


def _headers_volume(secret: str) -> str:
    """Return the name of a Secret's volume. It uses a hash, because a Secret's name may not be a
    valid volume name.
    """
    return f"headers-{parts.fingerprint(secret)}"


def _secret_volume(name: str, secret: str, key: str) -> dict[str, Any]:
    # The file keeps its default mode, so that it stays readable if an overlay changes the user.
    return {
        "name": f"anvilmq-{name}",
        "secret": {"secretName": secret, "items": [{"key": key, "path": key}]},
    }


def _overlay(base: Any, patch: Any) -> Any:
    """Merge maps by key and lists of named items by name. Replace anything else."""
    # A variable has either a value or a source, so a source replaces the whole variable.
    if isinstance(base, dict) and isinstance(patch, dict) and "valueFrom" not in patch:
        return base | {key: _overlay(base.get(key), value) for key, value in patch.items()}
    if _is_named(base) and _is_named(patch):
        changes = {item["name"]: item for item in patch}
        existing = {item["name"] for item in base}
        # Added items can repeat a name, as two mounts of one volume do.
        added = [item for item in patch if item["name"] not in existing]
        return [_overlay(item, changes.get(item["name"], {})) for item in base] + added
    return patch


def _is_named(items: Any) -> bool:
    return isinstance(items, list) and all(
        isinstance(item, dict) and isinstance(item.get("name"), str) for item in items
    )
