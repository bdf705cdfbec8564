"""Stores the handlers of each FlowTemplate revision for as long as a run needs them.

Each revision is stored as a ControllerRevision, which users with Kubernetes' edit or admin role
cannot modify. The broker records which revision each run uses.
"""

from collections.abc import Collection
from typing import Any, Final

from anvilmq import errors
from anvilmq_manifests import inline
from anvilmq_manifests.definitions import spec_hash
from anvilmq_operator import model
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.definitions import definition
from anvilmq_operator.pools import REVISION, revision_name
from anvilmq_operator.render import names as n

_TEMPLATE_UID: Final = f"{model.GROUP}/template-uid"


async def save(ctx: Context, template: model.Resource) -> None:
    """Store the current handlers. Every template needs this, because a pinned one can run it.
    Raises KubeError.
    """
    key = template.key
    if not (handlers := list(inline.handlers(key.kind, key.name, template.spec))):
        return
    try:
        await _create(
            ctx, template, _current_name(template), template.generation, {"handlers": handlers}
        )
    except KubeError as error:
        if not error.is_denied or definition.pins_runs(template):
            raise


async def adopt(ctx: Context, template: model.Resource, spec_hashes: Collection[str]) -> None:
    """After a cluster restore, move a template's revisions from its old UID to its new one. Raises
    KubeError.

    A restore gives the template a new UID and leaves its revisions without an owner. `spec_hashes`
    identify the revisions that runs still need.
    """
    key = template.key
    may_have_revisions = spec_hashes or definition.has_handlers(template)
    if not may_have_revisions or not ctx.settings.runs_handlers:
        return
    listed = ctx.kube.list(
        REVISION, key.namespace, metadata_only=True, label_selector=_TEMPLATE_UID
    )
    ownerless = [
        item["metadata"] async for item in listed if not item["metadata"].get("ownerReferences")
    ]
    for metadata in ownerless:
        await _adopt_revision(ctx, template, metadata, spec_hashes)


async def _adopt_revision(
    ctx: Context, template: model.Resource, metadata: dict[str, Any], needed_hashes: Collection[str]
) -> None:
    """Delete an ownerless revision if it is from this template's old UID, copying it if needed.

    A revision's name is derived from its template's UID and its spec's hash. If that hash is in
    `needed_hashes`, the revision is first copied to the name for the template's new UID.
    """
    namespace = template.key.namespace
    old_name = metadata["name"]
    old_uid = metadata["labels"][_TEMPLATE_UID]
    revision = await ctx.kube.find(REVISION, namespace, old_name)
    if old_uid == template.uid or not revision:
        return  # It already has the right name, or has just been deleted.
    # Handlers are named TEMPLATE/STEP, so any one of them shows which template it belongs to.
    first_handler = revision["data"]["handlers"][0]
    if not first_handler["name"].startswith(f"{template.key.name}/"):
        return
    for needed_hash in needed_hashes:
        if revision_name(old_uid, needed_hash) == old_name:
            new_name = revision_name(template.uid, needed_hash)
            await _create(ctx, template, new_name, revision["revision"], revision["data"])
    await ctx.kube.delete(REVISION, namespace, old_name, metadata["uid"])


async def delete_if_orphaning(ctx: Context, template: model.Resource) -> None:
    """Delete a template's revisions if the template is being deleted with --cascade=orphan.

    The revisions are useless without their template. They could also block its deletion, because
    Kubernetes fails to remove the owner reference from revisions that AnvilMQ 0.5 or earlier
    stored. Raises KubeError.
    """
    if (
        template.deleting
        and "orphan" in template.finalizers
        and model.WORKER_POOL in ctx.settings.kinds
    ):
        await _keep_only(ctx, template, set())


async def sweep(ctx: Context, template: model.Resource, status: dict[str, Any]) -> dict[str, Any]:
    """Delete the revisions that no run needs, and return the status with the number of runs on
    older revisions.

    While such runs remain, or after an error, the template is queued for another sweep.
    """
    key = template.key
    try:
        stored = await ctx.brokers.template(key.namespace, key.name)
        status = definition.with_run_counts(status, stored.runs.outdated, stored.runs.uncounted)
        if model.WORKER_POOL in ctx.settings.kinds:
            # Keep the current revision, and the older ones that still have runs. If handlers are
            # disabled in the operator's settings, no revision is needed.
            needed = {stored.owner.spec_hash, *stored.runs.outdated_spec_hashes}
            await _keep_only(ctx, template, needed if ctx.settings.runs_handlers else set())
        # Outdated runs use older revisions. Uncounted runs began before the current concurrency
        # limit was set. The status shows both numbers, so sweep again until both are zero.
        if not stored.runs.outdated and not stored.runs.uncounted:
            return status
    except errors.NotFound:
        return status
    except (errors.AnvilError, KubeError) as error:
        ctx.log.info(
            "sweep_failed", kind=key.kind, namespace=key.namespace, name=key.name, error=str(error)
        )
    ctx.queue.add(key, ctx.settings.resync_seconds / 4)
    return status


async def _keep_only(ctx: Context, template: model.Resource, spec_hashes: set[str]) -> None:
    namespace, needed = (
        template.key.namespace,
        {revision_name(template.uid, one) for one in spec_hashes},
    )
    listed = ctx.kube.list(
        REVISION, namespace, metadata_only=True, label_selector=f"{_TEMPLATE_UID}={template.uid}"
    )
    uids = {item["metadata"]["name"]: item["metadata"]["uid"] async for item in listed}
    for name in sorted(uids.keys() - needed):
        await ctx.kube.delete(REVISION, namespace, name, uids[name])
    # An earlier release may have applied the template.
    if _current_name(template) in needed - uids.keys():
        await save(ctx, template)


def _current_name(template: model.Resource) -> str:
    """Return the name of the ControllerRevision for the template's current spec."""
    return revision_name(template.uid, spec_hash(template.key.name, template.spec))


async def _create(
    ctx: Context, template: model.Resource, name: str, number: int, data: dict[str, Any]
) -> None:
    key = template.key
    metadata = {
        "name": name,
        "namespace": key.namespace,
        "labels": ctx.settings.broker_defaults.common_labels
        | {n.MANAGED_BY: n.MANAGER, _TEMPLATE_UID: template.uid},
        "ownerReferences": [
            {
                "apiVersion": model.API_VERSION,
                "kind": key.kind,
                "name": key.name,
                "uid": template.uid,
            }
        ],
    }
    manifest = {
        "apiVersion": "apps/v1",
        "kind": REVISION,
        "metadata": metadata,
        "revision": number,
        "data": data,
    }
    try:
        # A patch of the metadata encodes `data` again, and is refused unless that gives the same
        # bytes.
        await ctx.kube.create(REVISION, manifest, canonical=True)
    except KubeError as error:
        if not error.is_conflict:
            raise
