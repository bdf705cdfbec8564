"""The dashboard's routes."""

from collections.abc import Sequence

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.routing import BaseRoute, Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp

from anvilmq.errors import AnvilError
from anvilmq_dashboard.actions import (
    backfill,
    bulk,
    done_ticks,
    edits,
    new_job,
    repair,
    run_now,
    run_retries,
    runs,
    selection,
    single,
)
from anvilmq_dashboard.api.app import create_app as create_api
from anvilmq_dashboard.pages import (
    errors,
    flow_templates,
    flows,
    groups,
    jobs,
    overview,
    queues,
    schedulers,
    workers,
)
from anvilmq_dashboard.web import error_pages, sign_in
from anvilmq_dashboard.web.base_path import BasePathMiddleware
from anvilmq_dashboard.web.context import route
from anvilmq_dashboard.web.security import SecurityMiddleware
from anvilmq_dashboard.web.sessions import Sessions


def create_app(
    sessions: Sessions,
    allowed_hosts: Sequence[str] = (),
    base_path: str = "",
    *,
    api: bool = False,
    log_url: str = "",
) -> ASGIApp:
    """Build the ASGI application. Every handler registered with `route` requires a session."""
    app = Starlette(
        routes=routes(),
        exception_handlers={AnvilError: error_pages.show, HTTPException: error_pages.show},
    )
    app.state.sessions, app.state.log_url = sessions, log_url
    pages = sign_in.LinkKeyMiddleware(app)
    return BasePathMiddleware(
        SecurityMiddleware(pages, create_api(sessions, enabled=api), allowed_hosts), base_path
    )


def routes() -> list[BaseRoute]:
    return [
        route("/", overview.show),
        route("/queues", queues.index),
        route("/queue", queues.show),
        route("/jobs", jobs.index),
        route("/jobs/{id}", jobs.show),
        route("/jobs/{id}/{part}", jobs.download),
        route("/errors", errors.index),
        route("/flows", flows.index),
        route("/flows/{id}", flows.show),
        route("/flows/{id}/log", flows.log),
        route("/templates", flow_templates.index),
        route("/template", flow_templates.show),
        route("/approvals", flows.approvals),
        route("/schedulers", schedulers.index),
        route("/scheduler", schedulers.show),
        route("/groups", groups.index),
        route("/workers", workers.index),
        route("/actions/run-scheduler", run_now.perform, "POST"),
        route("/actions/{action}", single.perform, "POST"),
        route("/edit/run", runs.show_form, "POST"),
        route("/save/run", runs.start, "POST"),
        route("/edit/new-job", new_job.show_form, "POST"),
        route("/save/new-job", new_job.add, "POST"),
        route("/edit/backfill", backfill.show_form, "POST"),
        route("/save/backfill", backfill.preview, "POST"),
        route("/edit/repair", repair.show_form, "POST"),
        route("/plan/repair", repair.preview, "POST"),
        route("/save/repair", repair.start, "POST"),
        route("/edit/done-ticks", done_ticks.show_form, "POST"),
        route("/plan/done-ticks", done_ticks.preview, "POST"),
        route("/save/done-ticks", done_ticks.mark, "POST"),
        route("/edit/{subject}", edits.show_form, "POST"),
        route("/save/{subject}", edits.save, "POST"),
        route("/retry-runs", run_retries.perform, "POST"),
        route("/selection/{verb}", selection.perform, "POST"),
        route("/bulk/{subject}/{verb}", bulk.start, "POST"),
        route("/operations/{id}", bulk.advance, "POST"),
        Route("/login", sign_in.show_form),
        Route("/login", sign_in.submit, methods=["POST"]),
        Route("/logout", sign_in.sign_out, methods=["POST"]),
        Mount("/static", StaticFiles(packages=[("anvilmq_dashboard", "static")])),
    ]
