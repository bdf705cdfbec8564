"""Compares a compatibility layer, such as `@anvilmq/client/bullmq`, with the package that it
replaces.
"""

import re
from dataclasses import dataclass, field
from functools import cached_property

from tests.compatibility.node_exports import members
from tests.e2e.node.commands import CLIENT, run


@dataclass(frozen=True)
class Peer:
    """A package that has a layer, scenarios in `clients/node/test/<package>` and a migration guide.

    Attributes:
        package: The package's name on npm.
        types: The classes, options and event maps to compare. Both packages must export them.
        expressions: TypeScript for the types that a plain name does not select. `$` stands for the
            module.
        installed_as: The name under which another release of the package is installed.
        page: The page that lists the unsupported members, if it is not the guide.
    """

    package: str
    types: tuple[str, ...]
    expressions: dict[str, str] = field(default_factory=dict)
    installed_as: str = ""
    page: str = ""

    @property
    def suites(self) -> list[str]:
        return sorted(path.stem for path in CLIENT.glob(f"test/{self.package}/*.test.ts"))

    def run_suite(self, suite: str, **settings: str) -> None:
        """Run a suite against the peer if REDIS_PORT is among the settings, and otherwise against
        the layer.
        """
        output = run("node", "--test-reporter=spec", f"build/{self.package}/{suite}.js", **settings)
        assert " fail 0" in output
        assert " skipped 0" in output

    def undocumented(self) -> list[str]:
        """List the members that the layer lacks and that the guide's row for their type does not
        name.
        """
        page = (
            CLIENT.parents[1] / (self.page or f"docs/howto/migrate-from-{self.package}.md")
        ).read_text()
        theirs, ours = self._members
        missing = []
        for name in self.types:
            rows = " ".join(line for line in page.splitlines() if line.startswith(f"| `{name}` |"))
            missing += [
                f"{name}.{member}"
                for member in theirs[name] - ours[name]
                if f"`{member}`" not in rows
            ]
        return sorted(missing)

    def untested(self) -> list[str]:
        """List the members that both packages have and that no scenario uses."""
        source = "\n".join(path.read_text() for path in CLIENT.glob(f"test/{self.package}/*.ts"))
        code = re.sub(r"^\s*(//|test\(\").*", "", source, flags=re.MULTILINE)
        theirs, ours = self._members
        return sorted(
            f"{name}.{member}"
            for name in self.types
            for member in theirs[name] & ours[name]
            if not re.search(rf'\.{member}\b|"{member}"|\b{member}:|[{{,]\s+{member}(,| \}})', code)
        )

    @cached_property
    def _members(self) -> tuple[dict[str, set[str]], dict[str, set[str]]]:
        return self._declared(self.installed_as or self.package), self._declared(
            f"@anvilmq/client/{self.package}"
        )

    def _declared(self, module: str) -> dict[str, set[str]]:
        types = {
            name: self.expressions.get(name, f"$.{name}").replace("$", f"import('{module}')")
            for name in self.types
        }
        declared = members(types | {"Emitter": "import('node:events').EventEmitter"})
        assert all(declared.values()), f"a type in {module} has no members"
        return {name: set(declared[name]) - set(declared["Emitter"]) for name in self.types}
