"""Passes the Kubernetes client's requests straight to a FakeApi.

The client still encodes each request and decodes its response. It uses no socket and no thread,
and reads its token file only once. Those would take over half of the time of an operator test.
"""

from concurrent.futures import Executor, Future
from urllib.parse import parse_qsl, unquote, urlsplit

import urllib3

from anvilmq_operator.clients.kube import Kube
from tests.unit.operator_.fake_api import FakeApi


def connect(kube: Kube, api: FakeApi) -> None:
    kube._api.rest_client.pool_manager = _DirectPool(api)
    kube._executor = _InlineExecutor()
    configuration = kube._api.configuration
    configuration.refresh_api_key_hook(configuration)
    configuration.refresh_api_key_hook = None


class _DirectPool(urllib3.PoolManager):
    def __init__(self, api: FakeApi) -> None:
        super().__init__()
        self._api = api

    def request(self, method, url, *, headers, body=None, **_):
        parts = urlsplit(url)
        query = dict(parse_qsl(parts.query, keep_blank_values=True))
        response = self._api.handle(
            method, unquote(parts.path), query, urllib3.HTTPHeaderDict(headers), body or ""
        )
        return urllib3.HTTPResponse(response.body, status=response.status, reason=response.reason)


class _InlineExecutor(Executor):
    def submit(self, function, /, *args, **kwargs):
        future = Future()
        try:
            future.set_result(function(*args, **kwargs))
        except Exception as error:  # noqa: BLE001 - the future raises it
            future.set_exception(error)
        return future
