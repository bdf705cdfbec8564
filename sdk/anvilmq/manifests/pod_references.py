"""References in the pod of a step, such as `$(params.day)` in the value of a variable.

The broker never sees a pod. The converter therefore copies each reference into a reserved object in
the step's data, where the broker resolves it like any other. The runner takes that object out
again, and fills in the pod from it.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from anvilmq.manifests import allowed_names, foreign_references, pod_defaults, specs
from anvilmq_common import references as grammar
from anvilmq_common.references import Obstacle, Outline

RESERVED: Final = "anvilmq.io/references"
TEXT_HEADER: Final = "anvilmq-text-references"
"""The header with a digest of the references that stay as text in a job's pod.

Releases before 0.5 did not set it.
"""
_ROOTS: Final = "|".join(
    re.escape(root) + ("" if grammar.parse_if_valid(root) else r"(?=\.)")
    for root in (*grammar.ROOTS, "params", "run")
)
REFERENCE: Final = re.compile(rf"\$\$|\$\(((?:data|{_ROOTS})(?:\.[^.()$]+)*)\)")
"""Matches a reference. It also consumes $$, which is how Kubernetes escapes one."""

TAGGED_IMAGE: Final = re.compile(r"((?:[^$@]*/)?[^$/:@]+)([:@][^/]*)")
"""Splits an image into a fixed repository, and its tag or digest."""

_PREFIX: Final = f'"{RESERVED}":'
_NO_DATA: Final = "$(data)"
"""The key that tells a step without data from one whose data is an empty object."""
_PROBLEMS: Final = {
    Obstacle.NO_ITEM: "the step does not loop over items; add forEach",
    Obstacle.NOT_CLEANUP: "it has a value only during clean-up; move the step to finally",
    Obstacle.UNKNOWN_STEP: "there is no step named {!r}; correct the name",
    Obstacle.RUNS_LAST: "step {!r} cannot finish before this one starts; refer to an earlier step",
    Obstacle.NOT_A_LOOP: "step {!r} is not a loop; use its result",
}
_VARIABLE_REMEDY: Final = "put it in the value of a variable, and write $(VARIABLE)"
_GENERAL_REMEDY: Final = (
    "references work only in a pod's variables, image tags and resource quantities, and in the key of a secretKeyRef or "
    "configMapKeyRef"
)


class PodString(NamedTuple):
    """A string in a pod that contains `$(`.

    Attributes:
        holder: The object or list that contains it.
        container: The container that it belongs to, or an empty dictionary.
        field: Its path for messages, in which a list item is identified by its name if it has one.
        lists: The names of the lists in the template's `allowedNames`.
    """

    path: tuple[str | int, ...]
    holder: Any
    container: Mapping[str, Any]
    field: str
    lists: Collection[str] = ()

    @property
    def text(self) -> str:
        return str(self.holder[self.path[-1]])

    @property
    def kind(self) -> str:
        """The kind of value, or an empty string if references do not work here."""
        if (
            self.lists
            and (name := allowed_names.list_for(self.path)) in self.lists
            and self.references
        ):
            return "image" if name == "images" and TAGGED_IMAGE.fullmatch(self.text) else "name"
        match self.path[3:] if self.container else ():
            case ("env", int(), "value"):
                return "variable"
            case ("image",):
                return "image"
            case ("resources", "requests" | "limits", str()):
                return "quantity"
            case ("env", int(), "valueFrom", "secretKeyRef" | "configMapKeyRef", "key"):
                return "key"
        return ""

    @property
    def references(self) -> list[str]:
        """The string's references, except those that name one of the container's variables.

        Kubernetes replaces those itself.
        """
        env = self.container.get("env")
        variables = (
            [item.get("name") for item in env if isinstance(item, dict)]
            if isinstance(env, list)
            else []
        )
        matches = REFERENCE.finditer(self.text)
        return [match[0] for match in matches if match[1] and match[1] not in variables]

    @property
    def flow_references(self) -> list[str]:
        """The references that need a value from the flow, if references work here."""
        return [text for text in self.references if self.kind and not is_data(text)]


class Plan(NamedTuple):
    """How the references in a template's pods are treated.

    Attributes:
        reserved: The reserved object of each step that needs one, by the step's name.
        warnings: One message for each reference that stays as text, or that can skip a step
            unexpectedly.
        digests: The value of TEXT_HEADER for each step that has a pod.
    """

    reserved: dict[str, dict[str, str]]
    warnings: list[str]
    digests: dict[str, str]


def strings_in(
    handler: Any, lists: Collection[str] = (), *, containing: str = "$("
) -> Iterator[PodString]:
    """Yield the strings that may have a reference in a pod template or an HTTP request, in order.

    Args:
        handler: The pod template or request, which need not be valid.
        lists: The names of the lists in the template's `allowedNames`, which each result records.
        containing: The text that a string must contain.
    """
    # Each value is paired with a PodString that records its location.
    root = PodString(path=(), holder=None, container={}, field="")
    stack: list[tuple[Any, PodString]] = [(handler, root)]
    while stack:
        value, location = stack.pop()
        if isinstance(value, str) and containing in value:
            yield location._replace(lists=lists)
        elif isinstance(value, dict):
            container = value if _is_container_path(location.path) else location.container
            for key, item in reversed(value.items()):
                path = (*location.path, key)
                field = f"{location.field}.{key}"
                child = PodString(path, holder=value, container=container, field=field)
                stack.append((item, child))
        elif isinstance(value, list):
            for index, item in reversed(list(enumerate(value))):
                label = item.get("name", index) if isinstance(item, dict) else index
                path = (*location.path, index)
                field = f"{location.field}[{label}]"
                child = PodString(path, holder=value, container=location.container, field=field)
                stack.append((item, child))


def _is_container_path(path: tuple[str | int, ...]) -> bool:
    """Return whether a path in a pod is that of a container, such as ("spec", "containers", 0)."""
    return len(path) == 3 and path[:2] in (("spec", "containers"), ("spec", "initContainers"))


def is_data(reference: str) -> bool:
    """Return whether a reference is to the payload, which the pod of any job can use."""
    return reference.startswith(("$(data)", "$(data."))


def plan(spec: specs.TemplateSpec) -> Plan:
    """Decide which references in a template's pods and requests are replaced.

    The broker rejects a whole template for one reference that it cannot resolve, so such references
    are found here first. One in the value of an environment variable stays as text, with a warning.
    One in any other field is an error.

    Raises:
        ManifestError: A field other than a variable has an unresolvable reference, or
            `allowedNames` is invalid.
    """
    _check_allowed_names(spec)
    steps = {step.name: step for step in spec.steps_by_field.values()}
    dependencies = {name: _dependencies(step) for name, step in steps.items()}
    loops = {name for name, step in steps.items() if step.for_each is not msgspec.UNSET}
    outline = Outline(steps, loops, {step.name for step in spec.finally_steps})
    reserved: dict[str, dict[str, str]] = {}
    warnings: list[str] = []
    digests: dict[str, str] = {}
    for field, step in spec.steps_by_field.items():
        if step.job is None or not step.job.has_handler:
            continue
        reserved_object, step_warnings = _plan_step(field, step, spec, outline, dependencies)
        warnings += step_warnings
        # The object maps a reference to itself if it is replaced, and else to its escaped form.
        kept_as_text = [
            reference for reference, value in reserved_object.items() if value != reference
        ]
        has_replaced_references = len(kept_as_text) < len(reserved_object)
        if has_replaced_references:
            reserved[step.name] = reserved_object
        if step.job.http is None:
            # The runner computes the same digest from the step's current pod. A mismatch shows that
            # the step was edited after the run started.
            digests[step.name] = digest(kept_as_text)
    return Plan(reserved=reserved, warnings=list(dict.fromkeys(warnings)), digests=digests)


def _plan_step(
    field: str,
    step: specs.Step,
    spec: specs.TemplateSpec,
    outline: Outline,
    dependencies: Mapping[str, set[str]],
) -> tuple[dict[str, str], list[str]]:
    """Return the reserved object for a step's pod or HTTP request, and its references' warnings.

    The object maps each reference to itself if the broker can resolve it, and otherwise to its
    escaped form `$$(...)`, which the broker leaves as text. A resolvable reference to another step
    also adds that step to this one's `dependencies`.

    Raises:
        ManifestError: A reference cannot be resolved. The value of an environment variable is
            exempt, and only gets a warning.
    """
    assert step.job is not None
    form = "pod" if step.job.http is None else "http"
    reserved_object: dict[str, str] = {}
    warnings: list[str] = []
    handler = step.job.http or pod_defaults.merge(step.job.pod, spec.pod_defaults)
    for string in strings_in(handler, spec.allowed_names):
        where = f"{field}.job.{form}{string.field}"
        warnings.extend(_misplaced(string, where))
        for reference in string.flow_references:
            problem = _obstacle(reference, step, spec, outline, dependencies)
            if not problem:
                # Record the new dependency, so that a later reference cannot close a cycle.
                dependencies[step.name].update(grammar.steps_in(reference))
                # Warn if this reference comes from podDefaults and can skip the step unexpectedly.
                warnings.extend(_inherited_skip(reference, step, spec, where))
                reserved_object[reference] = reference
            elif string.kind == "variable":
                # Argo and Tekton syntax gets a warning of its own.
                if not foreign_references.found_in(reference):
                    warnings.append(f"{where}: {reference} stays as text, because {problem}")
                reserved_object[reference] = f"${reference}"
            else:
                message = f"{where}: {reference} cannot be replaced, because {problem}"
                raise specs.ManifestError(message)
    return reserved_object, warnings


def digest(references: Iterable[str]) -> str:
    """Return the value of TEXT_HEADER for these references."""
    return hashlib.sha256("".join(sorted(references)).encode()).hexdigest()[:16]


def scheduler_warnings(job: specs.JobTemplate) -> list[str]:
    """List the references that stay as text in the pod or request of a JobScheduler."""
    warnings: list[str] = []
    for string in strings_in(job.http or job.pod):
        where = f"jobTemplate.{'http' if job.http else 'pod'}{string.field}"
        remedy = "only the steps of a FlowTemplate can use it"
        warnings += _misplaced(string, where)
        warnings += (
            f"{where}: {text} stays as text, because {remedy}" for text in string.flow_references
        )
    return warnings


def rejection_remedy(pod: Any, rejection: str) -> str:
    """Return a remedy if Kubernetes has rejected a name that contains a reference, or else "".

    The caller appends it to the message `rejection`.
    """
    for string in strings_in(pod):
        if (
            string.references
            and string.text in rejection
            and (name := allowed_names.list_for(string.path))
        ):
            return f"; to use a reference in this field, list the possible values in allowedNames.{name}"
    return ""


def attach(data: bytes, values: Mapping[str, object]) -> bytes:
    """Add the reserved object to a step's data, and keep every other byte.

    The data must be empty or a JSON object.
    """
    member = _PREFIX.encode() + msgspec.json.encode(
        {**values, **({} if data else {_NO_DATA: ""})}, order="sorted"
    )
    before, _, after = (data or b"{}").partition(b"{")
    return b"%s{%s%s%s" % (before, member, b"" if after.lstrip().startswith(b"}") else b",", after)


def detach(payload: str) -> tuple[str, dict[str, msgspec.Raw] | None]:
    """Remove the reserved object from a payload, which undoes `attach`.

    Return the remaining payload and the object's values, which are None if there was no object.
    """
    try:
        members = msgspec.json.decode(payload, type=dict[str, msgspec.Raw])
        reserved = bytes(members.pop(RESERVED))
        values = msgspec.json.decode(reserved, type=dict[str, msgspec.Raw])
    except (KeyError, msgspec.DecodeError, ValueError, RecursionError):
        return payload, None
    # `attach` adds the key _NO_DATA if the step had no data, so the pod gets "" and not "{}".
    if _NO_DATA in values and not members:
        return "", values
    # `attach` inserts the object as the first member. Cut that text out, so that the rest of the
    # payload keeps its exact bytes.
    member = _PREFIX + reserved.decode() + ("," if members else "")
    if f"{{{member}" in payload:
        return payload.replace(member, "", 1), values
    # The object is no longer first, because someone has edited the job. Encode the rest again.
    return msgspec.json.encode(members).decode(), values


def _check_allowed_names(spec: specs.TemplateSpec) -> None:
    for name, patterns in spec.allowed_names.items():
        if not patterns:
            raise specs.ManifestError(
                f"allowedNames.{name}: must not be empty; add a name, or remove the list"
            )
    for index, pattern in enumerate(spec.allowed_names.get("images", ())):
        if not allowed_names.IMAGE_PATTERN.fullmatch(pattern):
            remedy = (
                "must be * or start with a registry's host, as in registry.example.com/builders/*"
            )
            raise specs.ManifestError(f"allowedNames.images[{index}]: {remedy}")


def _misplaced(string: PodString, where: str) -> Iterator[str]:
    """Warn of the references in a string that cannot be replaced where they are written.

    `string` is that string, and `where` is its path. `string.kind` names the kind of field, such as
    "variable" for the value of an environment variable. It is empty if the field does not support
    references.
    """
    if string.kind == "image" and string.references and not TAGGED_IMAGE.fullmatch(string.text):
        yield f"{where}: only the tag or digest can be a reference, unless a FlowTemplate has allowedNames.images"
    if string.kind == "variable" and re.search(r"(?<!\$)\$\(params\)", string.text):
        yield f"{where}: $(params) stays as text; name one parameter, as in $(params.NAME)"
    if not string.kind:
        yield from _unsupported_field_warnings(string, where)


def _unsupported_field_warnings(string: PodString, where: str) -> Iterator[str]:
    """Warn of each reference in a string whose field, at the path `where`, supports none."""
    remedy = _unsupported_field_remedy(string)
    for reference in string.references:
        if foreign_references.found_in(reference):
            continue  # Argo and Tekton syntax gets a warning of its own.
        name = reference.removeprefix("$(").removesuffix(")")
        # Other text can look similar. In a script, $(run.sh) is a shell command.
        is_meant_as_reference = is_data(reference) or name.startswith("steps.") or is_valid(name)
        if is_meant_as_reference:
            yield f"{where}: {reference} stays as text; {remedy}"


def _unsupported_field_remedy(string: PodString) -> str:
    """Return advice for a user who wrote a reference in a field that does not support one."""
    # A path inside a container has the form ("spec", "containers", INDEX, FIELD, ...).
    container_field = string.path[3] if string.container else None
    if container_field in ("command", "args"):
        return f"{_VARIABLE_REMEDY} here"
    if string.path[-1] in ("subPath", "subPathExpr"):
        return f"{_VARIABLE_REMEDY} in subPathExpr"
    list_name = allowed_names.list_for(string.path)
    if list_name:
        return (
            "it works here only in a FlowTemplate that lists the possible values in "
            f"allowedNames.{list_name}"
        )
    return _GENERAL_REMEDY


def is_valid(name: str) -> bool:
    """Return whether `$(name)` has the syntax of a reference that the broker resolves."""
    if name.startswith("params.") or name in grammar.RUN_NAMES:
        return True
    # The parser covers only the other references, which start with `steps`, `item` or `flow`.
    return grammar.parse_if_valid(name) is not None


def _inherited_skip(
    reference: str, step: specs.Step, spec: specs.TemplateSpec, where: str
) -> Iterator[str]:
    """Warn if a step that handles failure inherits a `$(steps.NAME.result)` from podDefaults.

    Such a step is meant to run after a failure. If step NAME fails, however, the result is missing
    and the step is skipped. This is easy to miss, because the reference is not written in the step.
    """
    assert step.job is not None
    parsed = grammar.parse(reference.removeprefix("$(").removesuffix(")"))
    if not parsed or not parsed.step:
        return
    requires_result = parsed.part == "result" and not parsed.optional
    if not requires_result:
        return
    own_strings = strings_in(step.job.http or step.job.pod)
    is_inherited = all(reference not in string.references for string in own_strings)
    if not is_inherited:
        return
    is_cleanup = any(step is cleanup for cleanup in spec.finally_steps)
    handles_failure = step.run_if in ("Failed", "Finished") or is_cleanup
    if handles_failure:
        result_name = f"steps.{parsed.step}.result"
        optional_reference = reference.replace(result_name, f"{result_name}?", 1)
        yield (
            f"{where}: step {step.name!r} inherits {reference} from podDefaults, "
            f"so it is skipped unless step {parsed.step!r} succeeds; "
            f"override the value in this step, or write {optional_reference}"
        )


def data_of(job: specs.JobTemplate) -> Any:
    """Return a job's `data`, or else its decoded `dataJSON`, or else {}.

    Return None if `dataJSON` is invalid.
    """
    if job.data is not msgspec.UNSET:
        return job.data
    try:
        return msgspec.json.decode(job.data_json or "{}")
    except (msgspec.DecodeError, ValueError, RecursionError):
        return None


def _dependencies(step: specs.Step) -> set[str]:
    """Return the steps that a step lists in `dependsOn`, or refers to outside its pod."""
    data = data_of(step.job) if step.job else None
    for_each = step.for_each or None  # Turn msgspec.UNSET into None, which JSON can encode.
    # Encoding the fields as JSON lets one search find the references at any depth.
    text = msgspec.json.encode([data, step.when, step.template, for_each]).decode()
    return {*step.depends_on, *grammar.steps_in(text)}


def _obstacle(
    reference: str,
    step: specs.Step,
    spec: specs.TemplateSpec,
    outline: Outline,
    dependencies: Mapping[str, set[str]],
) -> str:
    """Return why the broker cannot resolve a reference for a step, with a remedy, or "" if it can.

    `outline` knows the template's steps, loops and clean-up steps. `dependencies` has the steps
    that each one waits for.
    """
    assert step.job is not None
    name = reference.removeprefix("$(").removesuffix(")")
    if not is_valid(name):
        return f"it is not a valid reference; correct it, or write ${reference} for the text"
    if problem := _parameter_problem(name, spec):
        return problem
    if problem := _graph_problem(name, step, outline, dependencies):
        return problem
    # The resolved values reach the runner under a reserved key of the step's data.
    data = data_of(step.job)
    if not isinstance(data, dict) or RESERVED in data:
        return f"the step's data is not an object, or has the key {RESERVED}; move the data into a field of an object"
    return ""


def _parameter_problem(name: str, spec: specs.TemplateSpec) -> str:
    """Return why the template's parameters cannot supply the reference `$(name)`.

    Return "" if they can, or if the reference is not to a parameter.
    """
    # `params.build.image` splits into `params.build` and ["image"].
    name_without_fields, fields = grammar.split_parameter(name)
    root, _, parameter = name_without_fields.partition(".")
    if root != "params":
        return ""
    types = {param.name: param.type for param in spec.params}
    if parameter not in types:
        return f"there is no parameter named {parameter!r}; add it to params"
    if fields and types[parameter] not in ("Object", "Array"):
        return f"parameter {parameter!r} has no fields; give it the type Object or Array"
    if len(fields) > grammar.MAX_FIELDS:
        return f"it has more than {grammar.MAX_FIELDS} fields; select a larger part"
    return ""


def _graph_problem(
    name: str, step: specs.Step, outline: Outline, dependencies: Mapping[str, set[str]]
) -> str:
    """Return why a step's place in the graph keeps it from using `$(name)`, or "" if it can use it.

    `outline` knows the template's steps, loops and clean-up steps. `dependencies` has the steps
    that each one waits for.
    """
    parsed = grammar.parse(name)
    if not parsed:
        return ""  # The name starts with `params` or `run`, which every step can use.
    has_item = step.name in outline.loops
    is_cleanup = step.name in outline.cleanups
    # This finds, for example, an unknown step, or `$(item)` outside a loop.
    if obstacle := outline.obstacle(parsed, has_item=has_item, is_cleanup=is_cleanup):
        return _PROBLEMS[obstacle].format(parsed.step)
    # Referring to this step itself, or to one that depends on it, would form a cycle.
    if parsed.step and step.name in _with_dependencies(parsed.step, dependencies):
        return _PROBLEMS[Obstacle.RUNS_LAST].format(parsed.step)
    return ""


def _with_dependencies(name: str, dependencies: Mapping[str, set[str]]) -> set[str]:
    reached, level = set[str](), {name}
    while level:
        reached |= level
        level = {other for one in level for other in dependencies.get(one, ())} - reached
    return reached
