"""Lists what the built Node.js client exports, one fact per line."""

import json
import re
import tempfile
from pathlib import Path

from tests.e2e.node.commands import CLIENT, run

# The compiler expands the result of `keys` in the declarations that it emits, including inherited
# members.
_HEADER = "declare function keys<T>(): T extends object ? `${keyof T & string}` : T;\n"
_ARGUMENTS = {
    "@anvilmq/client": {"QueueEventMap": "<any>", "WorkerEvents": "<any, any, any>"},
    "@anvilmq/client/groupmq": {"AddOptions": "<any>", "WorkerOptions": "<any>"},
}
_FLAGS = [
    "--ignoreConfig",
    "--declaration",
    "--emitDeclarationOnly",
    "--module",
    "nodenext",
    "--types",
    "node",
]


def node():
    for subpath, target in json.loads((CLIENT / "package.json").read_text())["exports"].items():
        module = f"@anvilmq/client{subpath[1:]}"
        script = f"console.log(Object.keys(require('{module}')).join(' '))"
        yield from (
            f"{module} exports the value {name}" for name in run("node", "-e", script).split()
        )
        for name, members in _types(module, (CLIENT / target).with_suffix(".d.ts").read_text()):
            yield f"{module} exports the type {name}"
            yield from (f"{module} {name} has {member}" for member in members)


def _types(module, declarations):
    """Yield each exported type with its property names, or with its values if it is a union of
    strings.
    """
    names = re.findall(r"export (?:declare )?(?:class|interface|type) (\w+)", declarations)
    for group in re.findall(r"export (?:type )?\{([^}]*)\}", declarations):
        # Functions and constants are not types, and their names are not in PascalCase.
        names += re.findall(r"\b([A-Z][a-z]\w*)\s*(?:,|$)", group)
    arguments = _ARGUMENTS.get(module, {})
    yield from members(
        {name: f"import('{module}').{name}{arguments.get(name, '')}" for name in names}
    ).items()


def members(types):
    """Map each label in `types` to the public members of its TypeScript type expression."""
    (CLIENT / "build").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CLIENT / "build") as directory:
        source = Path(directory, "keys.ts")
        source.write_text(
            _HEADER
            + "\n".join(f"export const {name} = keys<{type_}>();" for name, type_ in types.items())
        )
        run(CLIENT / "node_modules/.bin/tsc", *_FLAGS, "--skipLibCheck", source)
        emitted = source.with_suffix(".d.ts").read_text()
    return {
        name: re.findall(r'"([^"]+)"', union)
        for name, union in re.findall(r"const (\w+): (.*);", emitted)
    }
