"""The revisions of a Broker's pod templates, and the changes that all of its pods share."""

import enum
from typing import Any, Final

from anvilmq_operator.render import backup, pod
from anvilmq_operator.render import names as n

RESTART_GRACE_VARIABLE: Final = "OPTIONAL_ANVILMQ_RESTART_GRACE"
"""The name is part of the pod template, so changing it would restart every broker."""


class Revision(enum.IntEnum):
    """The versions of the pod templates. Each one includes the earlier changes.

    Any change of a template restarts its pods. A Broker and its dashboard therefore keep their
    revision until they get a new image, which happens in the Broker's turn of an upgrade.
    """

    ORIGINAL = 0
    DEFAULT_RESTART_GRACE = 1
    MANAGED_CLUSTERS = 2
    """Declines injected instrumentation, and does not send STS requests to Amazon S3. A broker on a
    volume has no preStop hook.
    """
    DEFAULT_RESTORE = 3
    """By default, a broker with backups restores an empty volume and stays on hold."""
    INHERITED_SCHEDULE = 4
    """A broker with its own backup location and no schedule gets the default schedule."""


LATEST_REVISION: Final = max(Revision)


def apply(template: dict[str, Any], revision: Revision = LATEST_REVISION) -> dict[str, Any]:
    """Make a revision's shared changes to a pod or a pod template, and return it."""
    if revision >= Revision.MANAGED_CLUSTERS:
        pod.annotate(template["metadata"], n.POD_REVISION, str(revision.value))
        pod.decline_injection(template["metadata"])
        (container,) = template["spec"]["containers"]
        backup.limit_endpoint_to_s3(container["env"])
        if revision >= Revision.DEFAULT_RESTORE:
            backup.decline_default_hold(container["env"])
    return template


def revision_of(template: dict[str, Any]) -> Revision:
    """Return the revision of a live pod or pod template."""
    annotations = template.get("metadata", {}).get("annotations") or {}
    if (recorded := annotations.get(n.POD_REVISION, "")).isdecimal():
        return Revision(min(int(recorded), LATEST_REVISION))
    # The first two revisions have no annotation.
    for container in template["spec"]["containers"]:
        if any(item["name"] == RESTART_GRACE_VARIABLE for item in container.get("env") or ()):
            return Revision.DEFAULT_RESTART_GRACE
    return Revision.ORIGINAL
