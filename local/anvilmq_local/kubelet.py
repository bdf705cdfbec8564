"""Works out the variables, the command and the files of a container, as the kubelet does."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from anvilmq_local.bundle import Bundle
from anvilmq_manifests import pod_checks
from anvilmq_manifests.resources import CONFIG_MAP, SECRET

_VARIABLE: Final = re.compile(r"\$\$|\$\(([^)]*)\)")
_MAP_ENTRY: Final = re.compile(r"metadata\.(labels|annotations)\['(.+)'\]")
_ADDRESSES: Final = ("status.podIP", "status.podIPs", "status.hostIP", "status.hostIPs")
_DEFAULT_MODE: Final = 0o644

Fields = Mapping[str, Any]


class Unresolved(Exception):
    """A pod needs something that the manifests lack. The message has a remedy, and never a Secret's
    value.
    """


class MissingData(Unresolved):
    """The manifests lack a Secret, a ConfigMap or one of its keys."""


class File(NamedTuple):
    """A file in a Secret, ConfigMap or downward API volume."""

    content: bytes
    mode: int


def expand(text: str, variables: Mapping[str, str]) -> str:
    """Replace each `$(NAME)` that is defined, and turn `$$` into `$`."""

    def replacement(match: re.Match[str]) -> str:
        if match[0] == "$$":
            return "$"
        return variables.get(match[1], match[0])

    return _VARIABLE.sub(replacement, text)


def variable_names(text: str) -> list[str]:
    """Return the names of the variables that a text refers to."""
    return [match[1] for match in _VARIABLE.finditer(text) if match[0] != "$$"]


def variables(
    pod: Fields, container: Fields, bundle: Bundle, *, is_stubbed: bool = False
) -> dict[str, str]:
    """Return a container's environment variables.

    An entry that cannot be resolved, such as one from a missing Secret, raises Unresolved. If
    `is_stubbed` is set, it is skipped instead.
    """
    values: dict[str, str] = {}
    for item in (*container.get("envFrom", ()), *container.get("env", ())):
        try:
            values |= _variables_from(item, values, pod, container, bundle)
        except Unresolved:
            if not is_stubbed:
                raise
    return values


def _variables_from(
    item: Fields, earlier: Mapping[str, str], pod: Fields, container: Fields, bundle: Bundle
) -> dict[str, str]:
    """Return the variables that one entry of `env` or `envFrom` defines.

    A literal value can refer to the `earlier` variables as `$(NAME)`.
    """
    is_env_from = "name" not in item
    if is_env_from:
        return _env_from_variables(item, bundle)
    name = item["name"]
    value_from = item.get("valueFrom")
    if value_from is None:
        return {name: expand(item.get("value", ""), earlier)}
    if "secretKeyRef" in value_from:
        return _key_ref_variable(name, SECRET, value_from["secretKeyRef"], bundle)
    if "configMapKeyRef" in value_from:
        return _key_ref_variable(name, CONFIG_MAP, value_from["configMapKeyRef"], bundle)
    return {name: _downward_value(value_from, pod, container)}


def _env_from_variables(item: Fields, bundle: Bundle) -> dict[str, str]:
    """Return one variable for each key of the Secret or ConfigMap that an `envFrom` entry names."""
    if "secretRef" in item:
        kind = SECRET
        source = item["secretRef"]
    else:
        kind = CONFIG_MAP
        source = item.get("configMapRef", {})
    is_optional = source.get("optional", False)
    entries = data_of(bundle, kind, source.get("name", ""), is_optional=is_optional)
    prefix = item.get("prefix", "")
    return {prefix + key: _as_text(value, key) for key, value in entries.items()}


def _key_ref_variable(name: str, kind: str, key_ref: Fields, bundle: Bundle) -> dict[str, str]:
    """Return `{name: value}` for a variable that reads one key of a Secret or ConfigMap.

    Return {} if the key is missing and the reference is optional.
    """
    is_optional = key_ref.get("optional", False)
    value = entry_of(
        bundle, kind, key_ref.get("name", ""), key_ref.get("key", ""), is_optional=is_optional
    )
    if value is None:
        return {}
    return {name: _as_text(value, name)}


def files(volume: Fields, pod: Fields, bundle: Bundle) -> dict[str, File] | None:
    """Return the files of a Secret, ConfigMap, downward API or projected volume by their paths.

    Return None for any other type of volume, such as an emptyDir. Raises Unresolved.
    """
    if "projected" in volume:
        projected: dict[str, File] = {}
        for part in projected_volumes(volume):
            projected |= files(part, pod, bundle) or {}
        return projected
    if "downwardAPI" in volume:
        return _downward_files(volume["downwardAPI"], pod)
    if "secret" in volume:
        source = volume["secret"]
        kind = SECRET
        name = source.get("secretName", "")
    elif "configMap" in volume:
        source = volume["configMap"]
        kind = CONFIG_MAP
        name = source.get("name", "")
    else:
        return None
    is_optional = source.get("optional", False)
    mode = source.get("defaultMode", _DEFAULT_MODE)
    if not source.get("items"):
        return {
            key: File(value, mode)
            for key, value in data_of(bundle, kind, name, is_optional=is_optional).items()
        }
    selected = {}
    for item in source["items"]:
        content = entry_of(bundle, kind, name, item.get("key", ""), is_optional=is_optional)
        if content is not None:
            selected[item["path"]] = File(content, item.get("mode", mode))
    return selected


def projected_volumes(volume: Fields) -> Iterator[Fields]:
    """Yield an equivalent volume for each source of a projected one, unless it needs a cluster."""
    projected = volume.get("projected", {})
    mode = {"defaultMode": projected.get("defaultMode", _DEFAULT_MODE)}
    for source in projected.get("sources", ()):
        if "secret" in source:
            secret = source["secret"]
            yield {"secret": secret | mode | {"secretName": secret.get("name", "")}}
        for field in ("configMap", "downwardAPI"):
            if field in source:
                yield {field: source[field] | mode}


def data_of(
    bundle: Bundle, kind: str, name: str, *, is_optional: bool = False
) -> Mapping[str, bytes]:
    """Return the entries of a Secret or a ConfigMap. Raises Unresolved."""
    resource = bundle.find(kind, name)
    if resource is not None:
        return resource.spec
    if is_optional:
        return {}
    raise MissingData(
        f"the input has no {kind} named {name!r}; add a file that defines it, or stub the step"
    )


def entry_of(
    bundle: Bundle, kind: str, name: str, key: str, *, is_optional: bool = False
) -> bytes | None:
    """Return one value of a Secret or a ConfigMap. If it is missing, raise Unresolved unless it is
    optional.
    """
    value = data_of(bundle, kind, name, is_optional=is_optional).get(key)
    if value is None and not is_optional:
        raise MissingData(f"{kind} {name} has no key {key!r}; add it, or stub the step")
    return value


def _as_text(value: bytes, name: str) -> str:
    """Decode the value of the variable `name`. Raises Unresolved if it has a NUL byte or is not
    UTF-8.
    """
    try:
        if b"\0" not in value:
            return value.decode()
    except UnicodeDecodeError:
        pass
    raise Unresolved(
        f"the value of {name} is binary, which a variable cannot hold; mount it as a file"
    )


def _downward_files(source: Fields, pod: Fields) -> dict[str, File]:
    """Return the files of a downward API volume by their paths."""
    selected = {}
    for item in source.get("items", ()):
        # Only a resourceFieldRef names a container. Other items read the pod, and need none.
        name = item.get("resourceFieldRef", {}).get("containerName")
        container = next((one for _, one in pod_checks.containers(pod) if one["name"] == name), {})
        mode = item.get("mode", source.get("defaultMode", _DEFAULT_MODE))
        selected[item["path"]] = File(_downward_value(item, pod, container).encode(), mode)
    return selected


def _downward_value(source: Fields, pod: Fields, container: Fields) -> str:
    """Return the value that a fieldRef or a resourceFieldRef of the downward API selects. Raises
    Unresolved.
    """
    if "resourceFieldRef" in source:
        return _resource_value(source["resourceFieldRef"], pod, container)
    path = source.get("fieldRef", {}).get("fieldPath", "")
    metadata = pod.get("metadata", {})
    if match := _MAP_ENTRY.fullmatch(path):  # Such as metadata.labels['app'].
        map_name, key = match.groups()
        return str(metadata.get(map_name, {}).get(key, ""))
    field = path.removeprefix("metadata.")
    if path in ("metadata.labels", "metadata.annotations"):
        entries = sorted(metadata.get(field, {}).items())
        return "\n".join(f"{key}={_quoted(value)}" for key, value in entries)
    if path in ("metadata.name", "metadata.namespace", "metadata.uid"):
        return str(metadata.get(field, ""))
    if path == "spec.serviceAccountName":
        return str(pod["spec"].get("serviceAccountName", "default"))
    if path == "spec.nodeName":
        return "localhost"
    if path in _ADDRESSES:
        return "127.0.0.1"
    raise Unresolved(f"{path!r} is not a field that a pod can read; correct fieldPath")


def _quoted(value: str) -> str:
    """Escape and quote the value of a label or an annotation for a `key="value"` line of a downward
    API file.
    """
    escaped = (
        value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("\t", "\\t")
    )
    return f'"{escaped}"'


def _resource_value(reference: Fields, pod: Fields, container: Fields) -> str:
    """Return the limit or request that a resourceFieldRef such as `limits.memory` selects, in units
    of its divisor.

    It reads the container that the reference names, or else `container`. Raises Unresolved for an
    unset limit.
    """
    name = reference.get("containerName")
    named_containers = (other for _, other in pod_checks.containers(pod) if other["name"] == name)
    selected_container = next(named_containers, container)
    resources = selected_container.get("resources", {})
    limits_or_requests, _, resource = reference.get("resource", "").partition(".")
    quantity = resources.get("limits", {}).get(resource)
    if limits_or_requests == "requests":
        # As in Kubernetes, an unset request defaults to the limit, or to 0 without one.
        quantity = resources.get("requests", {}).get(resource, quantity or 0)
    if quantity is None:
        raise Unresolved(
            f"resourceFieldRef reads {limits_or_requests}.{resource}, which is not set; "
            "set it, or stub the step"
        )
    if "$(" in str(quantity):
        # The checks before a run also call this function. A reference such as `$(params.memory)`
        # has not been replaced by then, so there is no number to convert.
        return str(quantity)
    return str(pod_checks.amount(quantity, reference.get("divisor") or 1))
