"""Lists the public interfaces of this checkout, one fact per line. `buf breaking` covers the gRPC
API.

At a release, build clients/node and record them with: python -m tests.compatibility.interfaces
"""

import importlib
import inspect
import json
import pkgutil
import re
import subprocess
import sys
import typing
from pathlib import Path

import yaml

import anvilmq
from anvilmq_cli.command_tree import build_root
from tests.compatibility.broker import BASELINE
from tests.compatibility.node_exports import node

ROOT = Path(__file__).parents[2]
_SDK_PACKAGES = ("anvilmq.", "anvilmq_local.")
"""`anvilmq.testing` exports the stubs of local runs."""
REQUIRED = " requires "
"""Marks a requirement on the caller. Removing one is compatible, and adding one is not."""
SPECIAL_METHODS = {
    "__init__",
    "__call__",
    "__enter__",
    "__aenter__",
    "__await__",
    "__iter__",
    "__len__",
    "__getitem__",
}


def python():
    for path, value in _python_names():
        yield from _describe(path, value)


def documented_python():
    """Omit the names that a public module only imports, and those that the SDK reference does not
    list.
    """
    listed = re.findall(r"(?m)^::: (\S+)", (ROOT / "tools/sdk_reference.md").read_text())
    exported = [getattr(anvilmq, name) for name in anvilmq.__all__]
    for path, value in _python_names():
        module = path.rpartition(".")[0]
        defined_here = getattr(value, "__module__", None) == module
        if (
            module == "anvilmq"
            or path in listed
            or (defined_here and (module in listed or value in exported))
        ):
            yield from _describe(path, value)


def _python_names():
    yield from ((f"anvilmq.{name}", getattr(anvilmq, name)) for name in anvilmq.__all__)
    for info in pkgutil.walk_packages(anvilmq.__path__, "anvilmq."):
        # Django loads the modules inside its app, and they cannot be imported without a project.
        if "._" not in info.name and not info.name.startswith("anvilmq.contrib.django_outbox."):
            module = importlib.import_module(info.name)
            yield from (
                (f"{info.name}.{name}", getattr(module, name))
                for name in dir(module)
                if name[0] != "_"
            )


def _describe(path, value):
    yield path
    if not str(getattr(value, "__module__", "")).startswith(_SDK_PACKAGES):
        return
    if inspect.isroutine(value):
        yield from _signature(path, value)
    elif typing.is_typeddict(value):
        yield from (f"{path}.{key}" for key in value.__annotations__)
    elif inspect.isclass(value):
        yield from _members(path, value)


def _members(path, cls):
    if issubclass(cls, BaseException):
        yield from (
            f"{path} is a {base.__name__}"
            for base in cls.__mro__[1:-2]
            if not base.__name__.startswith("_")
        )
    names = set()
    for base in cls.__mro__:
        if base.__module__.startswith(_SDK_PACKAGES):
            names.update(vars(base), inspect.get_annotations(base))
            if inspect.isfunction(base.__init__) and base.__init__.__code__.co_filename.endswith(
                ".py"
            ):
                names.update(
                    re.findall(r"self\.(\w+)(?::[^=\n]+)? = ", inspect.getsource(base.__init__))
                )
    for name in names:
        if name in SPECIAL_METHODS or not name.startswith("_"):
            member = getattr(cls, name, None)
            yield from _describe(
                f"{path}.{name}", member if inspect.isroutine(member) and callable(member) else None
            )


def _signature(path, function):
    yield f"{path} is {'async' if inspect.iscoroutinefunction(function) else 'sync'}"
    parameters = [p for p in inspect.signature(function).parameters.values() if p.name != "self"]
    for position, parameter in enumerate(parameters):
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            yield f"{path} accepts {parameter.kind.description} arguments"
            continue
        name = f"#{position}" if parameter.kind is parameter.POSITIONAL_ONLY else parameter.name
        yield f"{path} accepts {name}"
        if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
            yield f"{path} accepts {name} at {position}"
        if parameter.default is parameter.empty:
            yield f"{path}{REQUIRED}{name}"


def cli(command=None, path="anvilmq"):
    command = command or build_root()
    yield path
    arguments = [
        parameter for parameter in command.params if parameter.param_type_name == "argument"
    ]
    for parameter in command.params:
        names = [*parameter.opts, *parameter.secondary_opts]
        if parameter in arguments:
            names = [f"#{arguments.index(parameter)}"]
        yield from (f"{path} {name}" for name in names)
        if parameter.required:
            yield f"{path}{REQUIRED}{max(names, key=len)}"
    for name, build in getattr(command, "builders", {}).items():
        yield from cli(build(), f"{path} {name}")


def settings():
    for program in ("anvilmq-broker", "anvilmq-operator"):
        usage = subprocess.check_output(
            [Path(sys.executable).with_name(program), "--help"], text=True
        )
        yield from (
            f"{program} {name}"
            for name in re.findall(r"(?m)(?<=^  )--[a-z-]+|ANVILMQ_[A-Z_]+", usage)
        )


def metrics():
    """Read the reference tables, which tests/unit/docs compares with the registered metrics."""
    for page in (ROOT / "docs/reference").glob("*.md"):
        for name, kind, labels in re.findall(
            r"(?m)^\| `(anvilmq_\w+)` \| (\w+) \|([^|]*)\|", page.read_text()
        ):
            yield f"{name} is a {kind}"
            yield from (f"{name} has label {label}" for label in re.findall(r"\w+", labels))


def crds():
    for file in (ROOT / "crds").glob("*.yaml"):
        spec = yaml.load(file.read_text(), yaml.CSafeLoader)["spec"]
        names = spec["names"]
        yield from (
            f"{names['kind']} is named {name}"
            for name in [names["plural"], *names.get("shortNames", [])]
        )
        for version in spec["versions"]:
            schema = version["schema"]["openAPIV3Schema"]
            yield from _schema(f"{names['kind']}/{version['name']}", schema, schema)


def helm():
    schema = json.loads((ROOT / "charts/anvilmq/values.schema.json").read_text())
    yield from _schema("values", schema, schema)


def _schema(path, schema, document):
    if "$ref" in schema:
        _, section, name = schema["$ref"].split("/")
        schema = document[section][name]
    yield path
    types = schema.get("type", [])
    yield from (f"{path} accepts {kind}" for kind in ([types] if isinstance(types, str) else types))
    yield from (f"{path} accepts {json.dumps(value)}" for value in schema.get("enum", []))
    yield from (f"{path}{REQUIRED}{name}" for name in schema.get("required", []))
    children = schema.get("properties", {}) | {
        "[]": schema.get("items"),
        "*": schema.get("additionalProperties"),
    }
    for name, child in children.items():
        if isinstance(child, dict):
            yield from _schema(f"{path}.{name}", child, document)


INTERFACES = [python, cli, settings, metrics, crds, helm]


def released_facts(name):
    return set((BASELINE / f"{name}.txt").read_text().splitlines())


def incompatibilities(interface):
    """Return the facts that the previous release had and this checkout lacks, and the new
    requirements on their callers.
    """
    current = set(interface())
    released = released_facts(interface.__name__)
    assert released
    removed = sorted(fact for fact in released - current if REQUIRED not in fact)
    return removed + sorted(
        fact for fact in current - released if fact.partition(REQUIRED)[0] in released
    )


if __name__ == "__main__":
    recorders = {interface.__name__: interface for interface in [*INTERFACES, node]} | {
        "python": documented_python
    }
    for name, recorder in recorders.items():
        facts = sorted(set(recorder()))
        (BASELINE / f"{name}.txt").write_text("".join(f"{fact}\n" for fact in facts))
