"""Finds what would keep a pod or a request from running locally, before anything starts."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from anvilmq_local import http_steps, kubelet, pod_fields, required_data
from anvilmq_local.bundle import Bundle
from anvilmq_local.steps import DefinedHandler
from anvilmq_manifests import pod_checks, strings
from anvilmq_manifests.resources import Malformed
from anvilmq_manifests.specs import ManifestError
from anvilmq_pods import attempt
from anvilmq_pods.handlers import MANAGED_POOL, Handler, Pool

Fields = Mapping[str, Any]


def check_renders(defined: DefinedHandler) -> None:
    """Render a handler's pod with sample values, and raise ManifestError if that fails, as for a
    bad reference.
    """
    try:
        if defined.handler.pod is not None:
            # The rendered pod is discarded, so its pool needs no real namespace or UID.
            attempt.sample_pod(Pool(namespace="", name=MANAGED_POOL, uid=""), defined.handler)
    except Malformed as error:
        raise defined.resource.error(f"{defined.field}.pod: {error}") from None


def check_runs(
    handlers: Iterable[DefinedHandler],
    bundle: Bundle,
    host_volumes: Collection[str],
    ignored: Collection[str] = (),
) -> None:
    """Raise one ManifestError with every reason why these handlers cannot run on this machine.

    The message ends with a draft of the Secrets and ConfigMaps that the input lacks.

    Args:
        host_volumes: The volumes for which the user has supplied a directory.
        ignored: The unsupported fields that the user has chosen to ignore.
    """
    # Steps often share a problem, as through podDefaults. Each is reported where it first occurs.
    located_problems: dict[str, str] = {}
    absent = []
    for defined in handlers:
        for requirement, problem in required_data.missing(defined.handler, bundle):
            located_problems.setdefault(problem, _locate(defined, f"{requirement.path}: {problem}"))
            if bundle.find(requirement.kind, requirement.name) is None:
                absent.append(requirement)
        for problem in _handler_problems(defined.handler, bundle, host_volumes, ignored):
            located_problems.setdefault(problem, _locate(defined, problem))
    lines = list(located_problems.values())
    if not lines:
        return
    if len(lines) > 1:
        lines = [
            f"the run cannot start, for {len(lines)} reasons:",
            *(f"- {line}" for line in lines),
        ]
    if absent:
        lines += ["", "Save this as a file, fill in test values, and add the file to the command:"]
        lines.append(required_data.draft_manifests(absent))
    raise ManifestError("\n".join(lines))


def missing_keys(defined: DefinedHandler, bundle: Bundle) -> Iterator[str]:
    """Yield a message for each key that a handler needs from a supplied resource that lacks it."""
    for requirement, _ in required_data.missing(defined.handler, bundle):
        if bundle.find(requirement.kind, requirement.name) is not None:
            problem = f"{requirement.kind} {requirement.name} has no key {requirement.key!r}"
            remedy = "correct the key or add it, because the step cannot start in a cluster"
            yield _locate(defined, f"{requirement.path}: {problem}; {remedy}")


def _locate(defined: DefinedHandler, problem: str) -> str:
    """Put the file, the resource and the handler's path before a problem."""
    return str(defined.resource.error(f"{defined.field}.{problem}"))


def _handler_problems(
    handler: Handler, bundle: Bundle, host_volumes: Collection[str], ignored: Collection[str]
) -> Iterator[str]:
    """Yield the problems of a request or a pod, other than missing Secrets, ConfigMaps and keys."""
    if handler.http is not None:
        for read_secret in (http_steps.secret_url, http_steps.headers):
            try:
                read_secret(handler.http, bundle)
            except kubelet.MissingData:
                continue
            except kubelet.Unresolved as error:
                yield f"http: {error}"
    if handler.pod is not None:
        for problem in pod_problems(handler.pod, bundle, host_volumes, ignored):
            yield f"pod.{problem}"


def pod_problems(
    pod: Fields, bundle: Bundle, host_volumes: Collection[str], ignored: Collection[str] = ()
) -> Iterator[str]:
    """Yield the reasons why a valid pod cannot run locally. Each starts with the path of a field.

    Missing Secrets, ConfigMaps and keys are left to `required_data`.
    """
    for field in pod_fields.unapplied(pod):
        if field.is_refused and field.name not in ignored:
            remedy = f"add --ignore-field {field.name} to run without it, or stub the step"
            yield f"{field.path}: a local run does not support this field; {remedy}"
    if len(pod["spec"]["containers"]) > 1:
        remedy = "move the others to initContainers, with restartPolicy: Always for a sidecar, or stub the step"
        yield f"spec.containers: a local run supports only one ordinary container; {remedy}"
    for path, container in pod_checks.containers(pod):
        yield from _container_problems(path, container, pod, bundle)
    for volume in pod["spec"].get("volumes", ()):
        path = f"spec.volumes[{volume['name']}]"
        needs_directory = "persistentVolumeClaim" in volume or "hostPath" in volume
        if needs_directory and volume["name"] not in host_volumes:
            yield f"{path}: needs a directory on this machine; add --volume {volume['name']}=DIR, or stub the step"
        try:
            if not _depends_on_run_time_values(volume):
                kubelet.files(volume, pod, bundle)  # Only checks that the contents can be resolved.
        except kubelet.MissingData:
            continue
        except kubelet.Unresolved as error:
            yield f"{path}: {error}"


def _container_problems(path: str, container: Fields, pod: Fields, bundle: Bundle) -> Iterator[str]:
    """Yield the unsupported settings of the container at `path`, and the variables that cannot be
    resolved.
    """
    is_sidecar = (
        path.startswith("spec.initContainers") and container.get("restartPolicy") == "Always"
    )
    if not is_sidecar:
        if container.get("restartPolicy", "Never") != "Never":
            yield f"{path}.restartPolicy: a local run restarts no container; remove it, or stub the step"
        if "startupProbe" in container:
            yield f"{path}.startupProbe: a local run supports it only on a sidecar; remove it, or stub the step"
    for field in ("envFrom", "env"):
        for index, item in enumerate(container.get(field, ())):
            try:
                if not _depends_on_run_time_values(item):
                    # Resolve each entry alone, so that the problem can name it.
                    with_only_this_item = {**container, "envFrom": [], "env": [], field: [item]}
                    kubelet.variables(pod, with_only_this_item, bundle)
            except kubelet.MissingData:
                continue
            except kubelet.Unresolved as error:
                yield f"{path}.{field}[{item.get('name', index)}]: {error}"


def _depends_on_run_time_values(value: Fields) -> bool:
    """Return whether any string in a value has a `$(...)` reference, which cannot be checked before
    run time.
    """
    return any("$(" in text for _, text in strings.with_fields(value))


def unapplied_fields(handlers: Iterable[DefinedHandler]) -> list[str]:
    """Return the names of the fields that the pods set and a local run ignores or refuses."""
    pods = [defined.handler.pod for defined in handlers if defined.handler.pod is not None]
    return sorted({field.name for pod in pods for field in pod_fields.unapplied(pod)})
