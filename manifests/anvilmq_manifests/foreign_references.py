"""Finds the references of Argo Workflows, Tekton and GitHub Actions in a ported manifest.

The patterns follow each project's list of variables closely, because scripts also contain the
syntax of shells, Go templates, Jinja and Helm.
"""

import re
from collections.abc import Iterator
from typing import Any, Final

from anvilmq_manifests import strings

_ARGO_NAMES: Final = r"""
    (?:workflow|cronworkflow)\.[\w./-]{1,300}
    | (?:inputs|outputs)\.(?:parameters|artifacts|result)(?:\.[\w./-]{1,300})?
    | (?:steps|tasks)\.name
    | (?:steps|tasks)\.[\w-]{1,300}\.(?:
        id | ip | status | exitCode | startedAt | finishedAt | hostNodeName
        | outputs\.(?:result|parameters|artifacts)(?:\.[\w./-]{1,300})?
    )
    | (?:item|lastRetry|resourcesDuration)(?:\.[\w./-]{1,300})?
    | request\.(?:method|url|body|headers) | response\.(?:statusCode|body|headers)
    | node\.name | pod\.name | retries | status | duration | exitCode
"""
_ARGO: Final = re.compile(
    rf"""
    \{{\{{ \s{{0,20}} (?P<name>{_ARGO_NAMES}) \s{{0,20}} \}}\}}
    # An expression. Mustache starts in the same way when it changes its delimiters.
    | \{{\{{= (?!\S{{1,9}}\ \S{{1,9}}=\}}\}}) (?:.{{0,200}}?\}}\}})?
    """,
    re.VERBOSE | re.DOTALL,
)
_NAME: Final = r"[\w-]{1,300}"
_QUOTED: Final = r"""\[\\?["'][\w./-]{1,300}\\?["']\]"""
_INDEX: Final = r"\[(?:\*|\d+)\]"
_MEMBER: Final = rf"(?:\.{_NAME}|{_QUOTED}|{_INDEX})"
_TEKTON: Final = re.compile(
    rf"""
    (?<!\$)\$\( (?:
        params (?:{_QUOTED}|\.{_NAME}{_INDEX}) {_MEMBER}{{0,3}}
        | (?:tasks|results|workspaces|context) {_MEMBER}{{2,5}}
        | tasks\.status
        | (?:finally|steps)\.{_NAME}\.(?:results|inputs|outputs) {_MEMBER}{{1,3}}
        | steps\.{_NAME}\.exitCode\.path
        | (?:step\.results{_MEMBER}|step\.artifacts|artifacts|credentials)\.path
        | (?:resources\.(?:inputs|outputs)|(?:inputs|outputs)\.resources|inputs\.params|tt\.params) {_MEMBER}{{1,3}}
    ) \)
    """,
    re.VERBOSE,
)
_GITHUB: Final = re.compile(
    r"(?<!\$)\$\{\{ {0,20}(?:inputs|params|steps|needs|matrix|env|vars|secrets|github|job)\.[^{}]{1,200}\}\}"
)
_JINJA_VARIABLE: Final = re.compile(r"\{%[-+]? {0,20}(?:for|set) +([\w, ]{1,100}?) *(?:=| in )")
_CHOICES: Final = "use a reference such as $(params.NAME) or $(steps.NAME.result.FIELD)"
_REMEDY: Final = f"{_CHOICES}, as the guide to migrating from Argo Workflows describes"


def warnings(spec: Any, path: str = "") -> Iterator[str]:
    """Yield a warning for each foreign reference in a spec, or in its part at `path`."""
    for field, text in strings.with_fields(spec, path):
        if "{{" not in text and "$(" not in text:
            continue
        for tool, reference in found_in(text):
            yield f"{field}: {reference} stays as text, because it is the syntax of {tool}; {_REMEDY}"
        for reference in _GITHUB.findall(text):
            yield f"{field}: {reference} stays as text, because it is the syntax of GitHub Actions; {_CHOICES}"


def found_in(text: str) -> list[tuple[str, str]]:
    """Return the tool's name and the text of each Argo or Tekton reference in a string."""
    # A Jinja template can define a variable such as `item`, and `{{ item }}` then only looks like
    # Argo syntax.
    jinja_variables = {
        name.strip() for names in _JINJA_VARIABLE.findall(text) for name in names.split(",")
    }
    references = []
    for match in _ARGO.finditer(text):
        # An Argo expression, which starts with `{{=`, has no name.
        variable = (match["name"] or "").partition(".")[0]
        if variable not in jinja_variables:
            references.append(("Argo Workflows", match[0]))
    references += [("Tekton", match[0]) for match in _TEKTON.finditer(text)]
    return references
