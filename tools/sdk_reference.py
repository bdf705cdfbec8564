"""Generate docs/reference/sdk.md from the SDK's docstrings.

sdk_reference.md is the page's outline. Each `::: NAME` line in it becomes the description of a
class, function or module. The source is parsed rather than imported, so signatures appear as they
are written and no integration has to be installed.
"""

from __future__ import annotations

import ast
import functools
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent
OUTLINE: Final = ROOT / "tools/sdk_reference.md"
PAGE: Final = ROOT / "docs/reference/sdk.md"
_WIDTH: Final = 100
_SECTION: Final = re.compile(
    r"^(Args|Attributes|Raises|Returns|Yields):\n((?:(?:    .*)?(?:\n|$))+)", re.MULTILINE
)
_PLAIN_ARGUMENT: Final = re.compile(r"The (\w+ (name|ID)|running job)\.")
"""A description that only spells out the argument's name."""

Function = ast.FunctionDef | ast.AsyncFunctionDef
Definition = ast.Module | ast.ClassDef | Function


def page() -> str:
    """Return the page's text."""
    titles: dict[Definition, str] = {}

    def expand(directive: re.Match[str]) -> str:
        module, node = find(directive[1])
        paragraphs = describe(
            directive[1], module, node, "###", titles, inherited=bool(directive[2])
        )
        return "\n\n".join(filter(None, paragraphs))

    return re.sub(
        r"(?m)^::: (\S+)( with inherited members)?$", expand, OUTLINE.read_text(encoding="utf-8")
    )


@functools.cache
def parse(module: str) -> ast.Module | None:
    """Parse a module of the SDK, or return None if there is no such module."""
    base = ROOT / "sdk" / module.replace(".", "/")
    # Comparing names keeps anvilmq.Worker from matching worker.py on a file system that ignores
    # case.
    paths = [
        path
        for path in (base.with_suffix(".py"), base / "__init__.py")
        if path.exists() and module.islower()
    ]
    return ast.parse(paths[0].read_text(encoding="utf-8")) if paths else None


def find(path: str) -> tuple[str, Definition]:
    """Follow imports to a name's definition, and return its module and its node. Raises
    LookupError.
    """
    if tree := parse(path):
        return path, tree
    module, _, name = path.rpartition(".")
    tree = parse(module) or ast.Module([], [])
    for node in reversed(tree.body):
        if isinstance(node, ast.ClassDef | Function) and node.name == name:
            return module, node
    for statement in ast.walk(tree):
        if isinstance(statement, ast.ImportFrom):
            for alias in statement.names:
                if (alias.asname or alias.name) == name:
                    return find(f"{statement.module}.{alias.name}")
    raise LookupError(f"{path} is not defined in the SDK")


def describe(
    title: str,
    module: str,
    node: Definition,
    heading: str,
    titles: dict[Definition, str],
    *,
    inherited: bool = False,
) -> Iterator[str]:
    """Yield the paragraphs for a definition and its public members.

    `titles` has the definitions that the page has already described, which get only a link.
    """
    titles[node] = title
    yield f"{heading} `{title}`"
    if request := rpc_request(node):
        yield f"Takes `{request}`."
    elif not isinstance(node, ast.Module):
        yield f"```python\n{declaration(node, with_bases=not inherited)}\n```"
    yield prose(node)
    if isinstance(node, Function):
        return
    members = dict(public_members(module, node, inherited=inherited))
    prefix = f"{node.name}." if isinstance(node, ast.ClassDef) else ""
    links = []
    items = []
    sections = {}
    for name, member in members.items():
        if name.endswith("_sync") and name.removesuffix("_sync") in members:
            continue
        if member in titles:
            links.append(link(titles[member]))
        elif item := list_item(prefix + name, member):
            items.append(item)
        else:
            sections[name] = member
    if links:
        yield f"See {', '.join(links)}."
    yield "\n".join(items)
    for name, member in sections.items():
        yield from describe(prefix + name, module, member, f"{heading}#", titles)
        if f"{name}_sync" in members:
            yield f"The blocking version is `{name}_sync`."


def link(title: str) -> str:
    """Link to the section that has this title."""
    return f"[`{title}`](#{title.replace('.', '').lower()})"


def list_item(title: str, node: ast.ClassDef | Function) -> str | None:
    """Describe a property or an empty subclass in one line, if it needs no section of its own."""
    docstring = ast.get_docstring(node) or ""
    if _SECTION.search(docstring):
        return None
    text = " ".join(docstring.split())
    if isinstance(node, ast.ClassDef):
        has_members = any(isinstance(item, ast.AnnAssign | Function) for item in node.body)
        if has_members:
            return None
        return f"- `{declaration(node).removeprefix('class ')}`: {text}"
    is_property = any("property" in ast.unparse(each) for each in node.decorator_list)
    if not is_property or node.returns is None:
        return None
    return f"- `{title}: {ast.unparse(node.returns)}`: {text}"


def rpc_request(node: Definition) -> str | None:
    """Name the request of a unary RPC's method, if the rest of its signature follows from that."""
    if not isinstance(node, ast.AsyncFunctionDef) or node.returns is None:
        return None
    signature = ", ".join(parameters(node.args))
    rpc = re.fullmatch(r"request: (\S+)Request, \*, timeout_s: float \| None = None", signature)
    if rpc is None or ast.unparse(node.returns) != f"{rpc[1]}Response":
        return None
    return f"{rpc[1]}Request"


def public_members(
    module: str, node: ast.Module | ast.ClassDef, *, inherited: bool
) -> Iterator[tuple[str, ast.ClassDef | Function]]:
    """Yield the documented members. An overloaded function is represented by its implementation."""
    members = {item.name: item for item in node.body if isinstance(item, Function)}
    for member in node.body:
        if (
            isinstance(member, ast.ClassDef | Function)
            and member.name[0] != "_"
            and ast.get_docstring(member)
        ):
            yield member.name, member
        elif derived := re.fullmatch(r"(\w+)_sync = blocking\(\1\)", ast.unparse(member)):
            yield f"{derived[1]}_sync", members[derived[1]]
    for base in node.bases if inherited and isinstance(node, ast.ClassDef) else ():
        base_module, definition = find(f"{module}.{ast.unparse(base)}")
        if isinstance(definition, ast.ClassDef):
            yield from public_members(base_module, definition, inherited=True)


def declaration(node: ast.ClassDef | Function, *, with_bases: bool = True) -> str:
    """Return a function's signature, or a class's bases and documented constructor.

    A class shows only those of its fields that its docstring does not list.
    """
    title = node.name
    if node.type_params:
        title += f"[{', '.join(map(ast.unparse, node.type_params))}]"
    if isinstance(node, ast.ClassDef):
        bases = ", ".join(
            name for name in map(ast.unparse, node.bases) if with_bases and name[0] != "_"
        )
        described = described_attributes(node)
        lines = [field for name, field in fields(node).items() if name not in described]
        if lines and len(lines) < len(fields(node)):
            lines.append("...  # And the attributes below.")
        if "Args:" in (ast.get_docstring(node) or ""):
            lines += [
                declaration(item)
                for item in node.body
                if isinstance(item, Function) and item.name == "__init__"
            ]
        head = f"class {title}({bases})" if bases else f"class {title}"
        return f"{head}:\n" + textwrap.indent("\n".join(lines), "    ") if lines else head
    decorators = [
        f"@{name}\n"
        for name in map(ast.unparse, node.decorator_list)
        if re.search("property|method", name)
    ]
    head = f"{''.join(decorators)}{'async ' if isinstance(node, ast.AsyncFunctionDef) else ''}def {title}("
    tail = f") -> {ast.unparse(node.returns)}" if node.returns else ")"
    names = list(parameters(node.args))
    if len(line := head + ", ".join(names) + tail) <= _WIDTH:
        return line
    return head + "\n" + "".join(f"    {name},\n" for name in names) + tail


def parameters(arguments: ast.arguments) -> Iterator[str]:
    """Yield each parameter except `self` and `cls`, with its annotation and default."""

    def text(argument: ast.arg, default: ast.expr | None) -> str:
        return ast.unparse(argument) + (f" = {ast.unparse(default)}" if default else "")

    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + [*arguments.defaults]
    yield from (
        text(*pair)
        for pair in zip(positional, defaults, strict=True)
        if pair[0].arg not in {"self", "cls"}
    )
    if arguments.vararg or arguments.kwonlyargs:
        yield f"*{ast.unparse(arguments.vararg) if arguments.vararg else ''}"
    yield from map(text, arguments.kwonlyargs, arguments.kw_defaults, strict=True)
    if arguments.kwarg:
        yield f"**{ast.unparse(arguments.kwarg)}"


def fields(node: Definition) -> dict[str, str]:
    """Return the declaration of each public field of a class, by name."""
    if not isinstance(node, ast.ClassDef):
        return {}
    declarations = {
        ast.unparse(item.target): ast.unparse(item)
        for item in node.body
        if isinstance(item, ast.AnnAssign)
    }
    return {name: text for name, text in declarations.items() if not name.startswith("_")}


def described_attributes(node: ast.ClassDef) -> dict[str, str]:
    """Return the entries under Attributes in a class's docstring."""
    sections = dict(_SECTION.findall(ast.get_docstring(node) or ""))
    return entries(sections["Attributes"]) if "Attributes" in sections else {}


def entries(section: str) -> dict[str, str]:
    """Return the description of each name in a section of a docstring."""
    descriptions = {}
    for entry in re.split(r"\n(?=\S)", textwrap.dedent(section).strip()):
        name, _, text = " ".join(entry.split()).partition(": ")
        descriptions[name] = text
    return descriptions


def prose(node: Definition) -> str:
    """Convert the Google-style sections of a docstring to Markdown."""

    def section(match: re.Match[str]) -> str:
        title, body = match.groups()
        if title == "Args":
            items = [
                f"`{name}`: {text}"
                for name, text in entries(body).items()
                if not _PLAIN_ARGUMENT.fullmatch(text)
            ]
            return titled_list("Arguments", items)
        if title == "Attributes":
            declared = fields(node)
            items = [
                f"`{declared.get(name, name)}`: {text}" for name, text in entries(body).items()
            ]
            return titled_list(title, items)
        if title == "Raises":
            return titled_list(title, [raised_error(*entry) for entry in entries(body).items()])
        return titled_list(title, [" ".join(body.split())])

    return _SECTION.sub(section, ast.get_docstring(node) or "").strip()


def titled_list(title: str, items: list[str]) -> str:
    """Render a list under a bold title. A single item is placed on the title's line."""
    if not items:
        return ""
    if len(items) == 1:
        return f"**{title}:** {items[0]}\n\n"
    return f"**{title}:**\n\n" + "".join(f"- {item}\n" for item in items) + "\n"


def raised_error(name: str, cause: str) -> str:
    """Describe an exception of a call, or only link to it if its own docstring gives the cause."""
    _, errors = find("anvilmq.errors")
    for node in errors.body:
        if isinstance(node, ast.ClassDef) and node.name == name:
            docstring = ast.get_docstring(node) or ""
            if docstring.startswith(cause.removesuffix(".")):
                return f"[`{name}`](#anvilmqerrors)"
    return f"`{name}`: {cause}"


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
