"""An HTTP server that receives notices."""

from contextlib import asynccontextmanager

from aiohttp import web
from aiohttp.test_utils import TestServer

SECRET_PATH = "/hooks/T0PSECRET"


class Chat:
    """Records the notices that it accepts.

    Attributes:
        response: The arguments of the next responses, such as `status`.
    """

    def __init__(self):
        self.url = ""
        self.notices = []
        self.authorizations = []
        self.response = {}

    async def receive(self, request):
        self.authorizations.append(request.headers.get("authorization"))
        if not self.response:
            self.notices.append(await request.json())
        return web.Response(**self.response)

    def changes(self):
        """Return the name and the reason of each change so far."""
        return [
            (change["name"], change["reason"])
            for notice in self.notices
            for change in notice["changes"]
        ]


@asynccontextmanager
async def running_chat():
    chat = Chat()
    app = web.Application()
    app.router.add_post(SECRET_PATH, chat.receive)
    async with TestServer(app, host="127.0.0.1") as server:
        chat.url = f"http://127.0.0.1:{server.port}{SECRET_PATH}"
        yield chat
