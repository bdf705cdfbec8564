"""The reconciliation steps that apply only to FlowTemplates."""

from collections.abc import Collection, Iterable
from typing import Any, Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.management import job_reasons
from anvilmq_manifests import pitfalls
from anvilmq_manifests.specs import TemplateSpec
from anvilmq_operator import conditions, definitions, model
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.definitions.base import Kind
from anvilmq_operator.controllers.templates import revisions
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan.definitions import definition
from anvilmq_operator.plan.definitions.definition import Stored
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.view import BrokerView
from anvilmq_operator.reasons import Reason
from anvilmq_proto.v1 import flow_template_service_pb2, types_pb2

MAX_WARNINGS: Final = 256


class TemplateKind(Kind):
    resync_reasons = (*Kind.resync_reasons, Reason.TEMPLATE_NOT_READY)

    def __init__(self, ctx: Context, resource: model.Resource, broker: BrokerView) -> None:
        super().__init__(ctx, resource, broker)
        # A revision stores a template's pod and HTTP handlers, which run in the operator's own
        # WorkerPool. A namespace that does not use that pool therefore has no revisions to delete.
        # Check now, because applying this edit can remove the last handler and delete the pool.
        self._may_have_revisions = ctx.managed_pools.is_used(self.namespace)

    async def upsert(self) -> tuple[Stored, types_pb2.UpsertOutcome]:
        """Send the template to the broker, and return its stored state with any warnings.

        Its pod and HTTP handlers are first saved in a ControllerRevision. A run that is "pinned"
        keeps using that revision after the template is edited.
        """
        ctx = self.ctx
        resource = self.resource
        await revisions.save(ctx, resource)
        request = definitions.template_request(resource, ctx.settings.manager)
        response = await ctx.brokers.call(self.namespace, Admin.upsert_flow_template, request)
        owner = response.template.owner
        runs = response.template.runs
        await self._adopt_restored_revisions(runs.outdated_spec_hashes)
        is_edit = (
            "appliedHash" in resource.status and resource.status["appliedHash"] != owner.spec_hash
        )
        warnings = await self._collect_warnings(
            response.template.warnings, owner.spec_hash, is_edit=is_edit
        )
        stored = Stored(
            owner.uid,
            owner.spec_hash,
            warnings=tuple(warnings),
            outdated_runs=runs.outdated,
            uncounted_runs=runs.uncounted,
        )
        # An active run that is not pinned to a revision picks up the edit midway.
        if is_edit and runs.unpinned:
            message = job_reasons.edit_reaches_runs(runs.unpinned)
            await ctx.events.post(resource, "ActiveRunsAffected", message, warning=True)
        return stored, response.outcome

    async def _collect_warnings(
        self, broker_warnings: Iterable[str], spec_hash: str, *, is_edit: bool
    ) -> list[str]:
        """Return the operator's and the broker's warnings, shortened to fit the status.

        They concern pods that the cluster refused in a dry run, an edit that reuses a
        `spec.version`, and likely mistakes in the spec.
        """
        # The broker names protobuf fields, so rewrite them as the manifest's fields.
        spec_warnings = [self.with_manifest_fields(warning) for warning in broker_warnings]
        reused_version_warnings = await self._check_version(spec_hash, is_edit=is_edit)
        dry_run = self.ctx.registry.dry_run(self.resource.key)
        pod_warnings = [message for message in (dry_run.denial, dry_run.warning) if message]
        upsert_warnings = [
            warning[: conditions.MAX_MESSAGE]
            for warning in (*pod_warnings, *reused_version_warnings, *spec_warnings)
        ]
        self.ctx.registry.upsert_warnings[self.resource.key] = upsert_warnings
        return [*upsert_warnings, *self._pitfalls()][:MAX_WARNINGS]

    async def _adopt_restored_revisions(self, needed_spec_hashes: Collection[str]) -> None:
        """Reattach the template's revisions after a cluster restore has given it a new UID.

        `needed_spec_hashes` identifies the older revisions that active runs still use.
        """
        try:
            await revisions.adopt(self.ctx, self.resource, needed_spec_hashes)
        except KubeError as error:
            # Being denied access to revisions is harmless, unless runs still need an older one.
            if needed_spec_hashes or not error.is_denied:
                raise

    async def _check_version(self, spec_hash: str, *, is_edit: bool) -> list[str]:
        """Warn about an edit that no FlowRun will run, because one has already run this version."""
        resource, version = self.resource, self.resource.spec.get("version")
        warning = (
            f"spec.version: the template changed after a FlowRun had run version {version}, so that FlowRun does not run "
            "the change; set a new version, and create a FlowRun with a new name for it"
        )
        if not is_edit:
            return [warning] if warning in resource.status.get("warnings", ()) else []
        # A failed run can be retried with the edit, which is how a migration is fixed.
        hashes = {
            run.template_hash
            for run in self.ctx.registry.of(self.namespace, model.FLOW_RUN)
            if (run.template, run.version) == (resource.key.name, version)
            and run.flow_id
            and run.reason != Reason.FAILED
        }
        if not hashes or spec_hash in hashes:
            return []
        await self.ctx.events.post(resource, "VersionReused", warning, warning=True)
        return [warning]

    @staticmethod
    async def delete(ctx: Context, namespace: str, name: str, owner: types_pb2.Owner) -> None:
        request = flow_template_service_pb2.DeleteFlowTemplateRequest(
            name=name, owner=owner, allow_missing=True
        )
        await ctx.brokers.call(namespace, Admin.delete_flow_template, request)

    async def complete_status(
        self, status: dict[str, Any] | None, stored: Stored | None
    ) -> dict[str, Any] | None:
        """Add warnings and run details to the status, and delete the revisions that no run needs.

        A revision is a ControllerRevision with the handlers of one version of the template.
        `status` is None if it has not changed so far, and `stored` is the broker's copy, if known.
        The status of a paused or terminating template is returned as it is.
        """
        resource = self.resource
        # If the template is being deleted with `--cascade=orphan`, delete its revisions here.
        # Kubernetes would leave them behind, and nothing could use them.
        await revisions.delete_if_orphaning(self.ctx, resource)
        if resource.is_paused or resource.deleting:
            return status
        status = self._with_current_warnings(status or dict(resource.status))
        if stored is not None and stored.last_run:
            status["lastRun"] = stored.last_run
        # `sweep` deletes unused revisions. It also refreshes the status's counts of the runs that
        # use an older revision (outdated) or are outside the concurrency limit (uncounted).
        has_run_counts = {"outdatedRuns", "uncountedRuns"} & {*status, *resource.status}
        if self._may_have_revisions or has_run_counts:
            return await revisions.sweep(self.ctx, resource, status)
        return status

    def _with_current_warnings(self, status: dict[str, Any]) -> dict[str, Any]:
        """Return the status after recomputing the warnings that can change without an edit.

        Those about the spec depend on the nested templates, and on the operator's version.
        """
        warnings = list(status.get("warnings", ()))
        # Otherwise, the warnings were just computed, or the spec was rejected.
        if definition.is_applied(self.resource):
            # After a restart, keep all the stored warnings until the template has been sent again.
            kept = self.ctx.registry.upsert_warnings.get(self.resource.key, warnings)
            warnings = list(dict.fromkeys([*kept, *self._pitfalls()]))
        if not warnings and "warnings" not in status:
            return status  # Adding an empty list would claim that the broker has checked the spec.
        return status | {"warnings": warnings[:MAX_WARNINGS]}

    def _pitfalls(self) -> list[str]:
        """Return warnings about parts of the spec that are valid but probably mistakes."""
        templates = self.ctx.registry.outlines[self.namespace]
        warnings = pitfalls.warnings(model.FLOW_TEMPLATE, self.resource.spec, templates)
        return [warning[: conditions.MAX_MESSAGE] for warning in warnings]

    def diagnosis(self, error: errors.AnvilError) -> Diagnosis:
        """Also name the node at fault."""
        diagnosis = super().diagnosis(error)
        if not isinstance(error, errors.CallError):
            return diagnosis
        node = definitions.node_at_fault(
            model.parse(self.resource.spec, TemplateSpec).nodes, error.fields
        )
        return (
            Diagnosis(diagnosis.reason, f"node {node}: {diagnosis.message}") if node else diagnosis
        )
