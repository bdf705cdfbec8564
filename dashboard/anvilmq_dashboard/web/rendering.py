"""Renders templates. Every value is escaped, and no code marks a string as safe."""

from typing import Any, Final

import jinja2
from starlette.requests import Request
from starlette.responses import HTMLResponse

from anvilmq_common.jobs import UNAVAILABLE
from anvilmq_dashboard.presentation import (
    charts,
    formats,
    health,
    offers,
    outcomes,
    remedies,
    tick_calendar,
    ticks,
)
from anvilmq_dashboard.web.base_path import prefix_links

_TEMPLATES: Final = jinja2.Environment(
    loader=jinja2.PackageLoader("anvilmq_dashboard"),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    auto_reload=False,
    trim_blocks=True,
    lstrip_blocks=True,
)
_TEMPLATES.filters.update(formats.FILTERS | ticks.FILTERS)
_TEMPLATES.filters["with_buttons"] = remedies.with_buttons
_TEMPLATES.globals.update(
    url=formats.url,
    health=health,
    offers=offers,
    outcomes=outcomes,
    STATES=formats.STATES,
    TICK_OUTCOMES=tick_calendar.OUTCOMES,
    WINDOWS=charts.WINDOWS,
    UNAVAILABLE=UNAVAILABLE,
)


def render(request: Request, template: str, status: int = 200, **values: Any) -> HTMLResponse:
    def current_url(**changes: object) -> str:
        """Return this page's URL with some parameters changed, at the first page of results."""
        return formats.url(request.url.path, **{**request.query_params, "page": "", **changes})

    defaults = {
        "request": request,
        "query": request.query_params,
        "current_url": current_url,
        "info": None,
    }
    html = _TEMPLATES.get_template(template).render(defaults | values)
    return HTMLResponse(prefix_links(html, request.scope["base_path"]), status)
