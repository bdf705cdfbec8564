"""What kopf calls: nothing is decided here, every body only says that something may have changed.

Events alone: for handlers of creation and change kopf would write a note into each object, and where an event is older
than that note it would call them again, with what the object was like then.
"""

from __future__ import annotations

from typing import Any

import kopf

from anvilmq_operator import model
from anvilmq_operator.controllers.reconciler import Reconciler
from anvilmq_operator.plan.run import holds_on


def register(registry: kopf.OperatorRegistry, reconciler: Reconciler, *, with_finalizer: bool) -> None:
    """Have kopf call the reconciler.

    with_finalizer: open runs hold on until their flow is cancelled. Not in a namespaced installation, where a deleted
    namespace loses our RoleBinding first: the run would then hang for ever.
    """
    for kind, plural in model.PLURALS.items():
        _watch(registry, reconciler, kind, (model.GROUP, model.VERSION, plural))
    _watch(registry, reconciler, "StatefulSet", ("apps", "v1", "statefulsets"))

    if with_finalizer:

        @kopf.on.delete(
            model.GROUP, model.VERSION, model.PLURALS[model.FLOW_RUN], id="let-go", registry=registry, when=_holds_on
        )
        async def let_go(body: kopf.Body, **_: Any) -> None:
            await reconciler.let_go(body)


def _watch(registry: kopf.OperatorRegistry, reconciler: Reconciler, kind: str, place: tuple[str, str, str]) -> None:
    @kopf.on.event(*place, id="observe", registry=registry)
    async def observe(body: kopf.Body, type: str | None, **_: Any) -> None:
        reconciler.observed(kind, type, body)


def _holds_on(body: kopf.Body, **_: Any) -> bool:
    return holds_on(model.resource(model.FLOW_RUN, body))
