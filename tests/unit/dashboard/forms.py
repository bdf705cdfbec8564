"""Submits the dashboard's forms, and settles jobs as a worker would."""

import re
from html import unescape

from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from tests.support.dashboard_site import text_of


async def post(site, path):
    """Submit an action, and continue it like a browser until it needs confirmation or finishes."""
    response = await site.http.post(path)
    assert response.status_code == 200, text_of(response)
    return await confirm(site, response) if "data-continue" in response.text else response


async def confirm(site, prompt):
    return await post(site, unescape(re.search(r'action="([^"]+)" data-action', prompt.text)[1]))


def actions_of(response):
    """Return the URLs to which the buttons of a page post."""
    urls = re.findall(r'action="([^"]+)"(?=[^>]* data-action)|formaction="([^"]+)"', response.text)
    return [unescape(action or formaction) for action, formaction in urls]


def fields_of(response):
    """Return the values that a dialog's inputs and text areas would submit."""
    fields = {}
    for tag in re.findall(r"<input[^>]*>", response.text):
        attributes = dict(re.findall(r'(\w+)="([^"]*)"', tag))
        if attributes.get("type") != "checkbox" or " checked" in tag:
            fields.setdefault(attributes["name"], []).append(unescape(attributes.get("value", "")))
    for name, text in re.findall(r'(?s)<textarea[^>]* name="([^"]+)"[^>]*>(.*?)</t', response.text):
        fields[name] = [unescape(text)]
    return fields


async def submit(site, dialog, **changes):
    return await site.http.post(actions_of(dialog)[0], data=fields_of(dialog) | changes)


async def settle(site, job, outcome, **fields):
    item = {
        "job_id": job.job_id,
        "lease_token": job.lease_token,
        "outcome": f"SETTLE_OUTCOME_{outcome}",
        **fields,
    }
    assert not (
        await site.admin.settle_jobs(worker_api.SettleJobsRequest(settlements=[item]))
    ).errors
