"""Warns of a `groupId` that looks like a lock between templates, but orders only one queue."""

from collections.abc import Iterator, Mapping

from anvilmq_manifests.workspaces import Outline


def warnings(outline: Outline, templates: Mapping[str, Outline]) -> Iterator[str]:
    """Warn of each group that several templates name. `templates` includes the outlined one."""
    for field, group_id in outline.groups:
        users = {
            name: other
            for name, other in templates.items()
            if any(other_id == group_id for _, other_id in other.groups)
        }
        has_common_slot = bool(outline.slot_name) and all(
            other.slot_name == outline.slot_name for other in users.values()
        )
        if len(users) > 1 and not has_common_slot:
            yield (
                f"{field}: a group exists within one queue, and the templates {' and '.join(sorted(users))} each have "
                "their own queue, so their steps can run at the same time; give the templates the same "
                "concurrency.name to prevent that, or else use different group IDs"
            )
