"""Broker processes on PostgreSQL."""

from tests.support.broker_process import BrokerProcess


def broker_on(url, directory):
    return BrokerProcess(
        directory, settings={"ANVILMQ_STORE": "postgres", "ANVILMQ_POSTGRES_URL": url}
    )
