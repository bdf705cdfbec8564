"""Outside Linux, the example and the broker's defaults do not rely on Linux's behaviour."""

import ctypes
import os
import sys

from anvilmq_broker.app import resources
from examples import _broker


def test_example_starts_its_broker_without_prctl(monkeypatch):
    calls = []
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(ctypes, "CDLL", calls.append)
    _broker._end_with_parent()
    assert calls == []


def test_one_gateway_is_the_default_where_the_kernel_does_not_balance_connections(
    monkeypatch, tmp_path
):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(8), raising=False)
    monkeypatch.setattr(sys, "platform", "darwin")
    assert resources.default_gateways(tmp_path) == 1
