"""Runs a broker that requires tokens, and a dashboard that is connected to it over gRPC."""

import hashlib
import re
from contextlib import asynccontextmanager
from html import unescape

import httpx

from anvilmq._transport.channel import Channel
from anvilmq._transport.settings import Settings
from anvilmq.admin import Admin
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.gateway.auth.tokens import Caller, Tokens
from anvilmq_broker.store.memory import MemoryStore
from anvilmq_common.tokens_file import SCOPES
from anvilmq_dashboard import server
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest
from anvilmq_proto.v1.queue_service_pb2 import GetQueueRequest
from tests.e2e.grpc.serving import serving
from tests.support import schedule_year
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.sample_shop import Shop

GRANTS = {
    "admin": {scope: ["*"] for scope in SCOPES},
    "viewer": {"read": ["*"]},
    "operator": {"read": ["*"], "admin": ["*"]},
    "submitter": {"read": ["*"], "produce": ["*"]},
    "mailer": {"read": ["mail*"], "admin": ["mail*"]},
    "producer": {"produce": ["*"]},
}
"""The scopes of each user. A user's token is the name followed by "-token"."""

_TLS_CONTEXT = httpx.create_ssl_context(trust_env=False)
"""Shared by all clients, because loading the root certificates is slow."""


class Site(Shop):
    def __init__(self, admin, settings, url, http, callers):
        super().__init__(admin)
        self.settings, self.url, self.http, self.callers = settings, url, http, callers

    async def sign_in(self, user="admin", **options):
        return await self.http.post("/login", data={"token": f"{user}-token"}, **options)

    async def answer(self, path, form=None):
        """Submit an action, and confirm the question with which it responds."""
        question = await self.http.post(path, data=form)
        *_, url = re.findall(r'action="([^"]+confirmed=[^"]+)"', question.text)
        return await self.http.post(unescape(url), data=form)

    async def read(self, path):
        response = await self.http.get(path)
        assert response.status_code == 200, text_of(response)
        return text_of(response)

    async def job(self, job_id):
        return (await self.admin.get_job(GetJobRequest(job_id=job_id))).job

    async def queue(self, name):
        return (await self.admin.get_queue(GetQueueRequest(queue=name))).queue


def text_of(response):
    return " ".join(unescape(re.sub(r"<[^>]*>", " ", response.text)).split())


def http_client(url):
    origin = "/".join(url.split("/")[:3])
    return httpx.AsyncClient(
        base_url=origin,
        verify=_TLS_CONTEXT,
        headers={"origin": origin},
        trust_env=False,
        timeout=60,
    )


def api_client(url, token=""):
    headers = {"authorization": f"Bearer {token}"} if token else {}
    return httpx.AsyncClient(
        base_url=f"{url}api/v1/", verify=_TLS_CONTEXT, headers=headers, trust_env=False, timeout=60
    )


@asynccontextmanager
async def running_site(log_url="", **broker_options):
    digests = {name: hashlib.sha256(f"{name}-token".encode()).digest() for name in GRANTS}
    callers = {digest: Caller(name, digest, GRANTS[name]) for name, digest in digests.items()}
    async with (
        serving(authenticator=Tokens(callers), **broker_options) as broker,
        server.serve(
            server.listen(port=0),
            Settings(broker.address),
            allowed_hosts=["*.shop.test"],
            timeout_s=60,
            api=True,
            log_url=log_url,
        ) as url,
        http_client(url) as http,
    ):
        settings = Settings(broker.address, token="admin-token")
        channel = Channel(settings)
        try:
            yield Site(Admin(channel, timeout_s=60), settings, url, http, callers)
        finally:
            await channel.close()


@asynccontextmanager
async def site_with_history(days):
    """Run a signed-in dashboard whose schedulers have that many days of history."""
    engine, clock = schedule_year.engine_after(days)
    async with running_site(engine=engine, clock=clock) as site:
        site.engine = engine
        await site.sign_in()
        yield site


@asynccontextmanager
async def empty_site():
    """Run a signed-in dashboard and an empty broker, whose manual clock starts as a history's."""
    clock = FakeClock(schedule_year.END_MS)
    engine = InprocEngine(MemoryStore(rng=SeededRandom()), clock, held=True)
    async with running_site(engine=engine, clock=clock) as site:
        site.engine = engine
        await site.sign_in()
        yield site
