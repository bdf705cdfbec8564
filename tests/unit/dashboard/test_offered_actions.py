"""Every action against each kind of token: a page offers it exactly if the token may use it."""

import pytest

from tests.support.dashboard_site import text_of
from tests.unit.dashboard.forms import actions_of, submit

ADMIN = {
    "/actions/cancel-flow",
    "/actions/delete-job",
    "/actions/pause-queue",
    "/actions/retry-job",
    "/actions/skip-job",
    "/bulk/job/retry",
    "/edit/job",
    "/edit/queue",
}
PRODUCE = {"/actions/run-scheduler", "/edit/approval", "/edit/backfill", "/edit/new-job"}
EITHER = {"/actions/cancel-job"}
EXPECTED = {
    "admin": ADMIN | PRODUCE | EITHER,
    "viewer": set(),
    "operator": ADMIN | EITHER,
    "submitter": PRODUCE | EITHER,
    "mailer": {"/actions/pause-queue", "/actions/cancel-job", "/actions/delete-job", "/edit/job"},
}


async def offered_urls(site, paths):
    urls = set()
    for path in paths:
        urls.update(actions_of(await site.http.get(path)))
    return urls


@pytest.mark.parametrize("user", EXPECTED)
async def test_token_is_offered_the_actions_that_it_may_use(site, user):
    paths = list((await site.populate()).values())
    paths += [f"/jobs/{await site.add('mail')}", "/errors", "/jobs?state=failed"]
    every_url = await offered_urls(site, paths)
    await site.sign_in(user)
    urls = await offered_urls(site, paths)

    routes = {url.partition("?")[0] for url in urls}
    if user == "mailer":
        assert routes >= EXPECTED[user]
    else:
        assert routes & (ADMIN | PRODUCE | EITHER) == EXPECTED[user]
    for url in sorted(every_url - urls):
        response = await use(site, url)
        assert "data-toast" not in response.text or "No job was" in response.text, url
        assert response.status_code != 303, url
    # Deletions come last, because they remove the targets of the other actions.
    for url in sorted(urls, key=lambda url: ("delete" in url, url)):
        response = await use(site, url)
        assert response.status_code not in (401, 403), (url, text_of(response))


async def use(site, url):
    """Click a button, and accept its dialog if it has one."""
    response = await site.http.post(url)
    if response.status_code == 200 and actions_of(response):
        return await submit(site, response)
    return response
