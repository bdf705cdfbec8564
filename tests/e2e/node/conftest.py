"""Fixtures for the Node.js client's tests."""

import pytest

from tests.e2e.node.projects import install
from tests.support import redis_server
from tests.support.broker_process import BrokerProcess


@pytest.fixture(scope="package")
def broker_url(tmp_path_factory):
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as broker:
        yield broker.url


@pytest.fixture(scope="package")
def redis_port(tmp_path_factory):
    with redis_server.serve(tmp_path_factory.mktemp("redis")) as port:
        yield port


@pytest.fixture(scope="package")
def project(tmp_path_factory):
    return install(tmp_path_factory.mktemp("project"))
