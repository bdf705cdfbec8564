"""Warns of steps that use the workspace's usual directory, although no volume is mounted there."""

from collections.abc import Iterator, Mapping

from anvilmq_manifests.workspaces import Outline


def warnings(outline: Outline, templates: Mapping[str, Outline]) -> Iterator[str]:
    """Warn of a template's own steps, and of the templates that it runs."""
    if outline.workspace is None:
        if len(outline.unmounted) > 1:
            first, second = outline.unmounted[:2]
            yield (
                f"workspace: the steps {first!r} and {second!r} use /workspace, but share no files; "
                "add workspace: {size: 1Gi} to the template, or else workspace: false to those steps' jobs"
            )
        return
    for name, _ in outline.nested:
        inner = templates.get(name)
        if inner is not None and inner.workspace is None and inner.unmounted:
            yield (
                f"workspace: the nested template {name} uses /workspace, but does not get this template's files; "
                f"add workspace: {{}} to it, or else workspace: false to the job of its step {inner.unmounted[0]!r}"
            )
