"""Shows which steps the stubs replace, and warns about stubs that may not do what was meant."""

from collections import defaultdict
from collections.abc import Collection
from typing import Final

from anvilmq_cli.local import wrapping
from anvilmq_cli.local.plan import Plan
from anvilmq_cli.output.terminal import Terminal
from anvilmq_local import patterns
from anvilmq_local.patterns import Coverage
from anvilmq_local.stubs import Stub

_TITLES: Final = {
    Coverage.ALL: "stubbed",
    Coverage.SOME: "stubbed for some items",
    Coverage.NONE: "real",
}


def print_before_run(plan: Plan, terminal: Terminal) -> None:
    """If there are stubs, warn about ambiguous ones, and list the stubbed and the real steps."""
    if not any(plan.stubs):
        return
    for stub in plan.stubs:
        warning = plan.stubs.template_name_warning(stub, plan.steps) or _ambiguity(plan, stub)
        if warning is not None:
            wrapping.warn(terminal, warning)
    paths: defaultdict[str, defaultdict[Coverage, list[str]]] = defaultdict(
        lambda: defaultdict(list)
    )
    for step in plan.steps:
        if step.target:
            paths[step.names.template][plan.stubs.coverage(step)].append(step.path)
    for template, by_coverage in paths.items():
        place = f" in {template}" if template and len(paths) > 1 else ""
        for coverage, title in _TITLES.items():
            if by_coverage[coverage]:
                wrapping.note(terminal, f"{title}{place}: {', '.join(by_coverage[coverage])}")


def warn_of_unused(plan: Plan, used: Collection[Stub | None], terminal: Terminal) -> None:
    """Warn about each stub that has replaced no job, except `*`, which is a precaution."""
    for stub in plan.stubs:
        if stub not in used and stub.pattern != "*":
            wrapping.warn(
                terminal,
                f"the stub {stub.pattern!r} was not used, because no such step ran or another "
                "stub took precedence",
            )


def _ambiguity(plan: Plan, stub: Stub) -> str | None:
    """Return a warning if a stub's exact name selects steps in several resources."""
    if patterns.has_wildcard(stub.pattern):
        return None
    resources = [step.resource for step in plan.stubs.matched_steps(stub, plan.steps)]
    owners = list(dict.fromkeys(f"{resource.kind} {resource.name}" for resource in resources))
    if len(owners) < 2:
        return None
    return (
        f"the stub {stub.pattern!r} replaces a step in each of {', '.join(owners)}; to select one "
        "pod or request, write TEMPLATE/STEP"
    )
