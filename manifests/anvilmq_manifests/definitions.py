"""Converts the spec of a custom resource to the definition that the broker stores."""

import hashlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import msgspec

from anvilmq_manifests import convert, specs
from anvilmq_manifests.resources import Malformed, parse
from anvilmq_proto.v1.flow_template_service_pb2 import FlowTemplate
from anvilmq_proto.v1.queue_service_pb2 import ApplyQueueRequest
from anvilmq_proto.v1.scheduler_service_pb2 import Scheduler

# The CRD's defaults. Always sending `suspend` makes the resource override a value that was set in
# the broker.
_SCHEDULER_DEFAULTS: Final = {"timeZone": "Etc/UTC", "suspend": False, "maxCatchUpRuns": 100}


def scheduler(name: str, spec: Mapping[str, Any]) -> Scheduler:
    """Convert a JobScheduler. Raises Malformed."""
    parsed = parse({**_SCHEDULER_DEFAULTS, **spec}, specs.SchedulerSpec)
    with _as_malformed():
        return convert.scheduler(name, parsed, compact_json)


def template(name: str, spec: Mapping[str, Any]) -> FlowTemplate:
    """Convert a FlowTemplate. Raises Malformed."""
    parsed = parse(spec, specs.TemplateSpec)
    with _as_malformed():
        return convert.template(name, parsed, compact_json)


def queue(name: str, spec: Mapping[str, Any]) -> ApplyQueueRequest:
    """Convert a Queue. Raises Malformed."""
    parsed = parse(spec, specs.QueueSpec)
    with _as_malformed():
        return convert.queue(name, parsed)


def spec_hash(name: str, spec: Mapping[str, Any]) -> str:
    """Return the SHA-256 of the name and spec, which the operator uses to detect changes.

    Return "" if the spec is nested too deeply to encode.
    """
    try:
        return hashlib.sha256(compact_json({"name": name, "spec": spec})).hexdigest()
    except Malformed:
        # The operator calls this when it caches a resource. Raising would keep the resource out of
        # the cache, and the error would never be reported in its status.
        return ""


def compact_json(value: Any) -> bytes:
    """Encode a value as canonical JSON, with sorted keys and no whitespace."""
    try:
        return msgspec.json.encode(value, order="deterministic")
    except RecursionError:
        raise Malformed("spec: a value is nested too deeply; flatten it") from None


@contextmanager
def _as_malformed() -> Iterator[None]:
    """Convert a ManifestError to Malformed, and put "spec." before its message's field path."""
    try:
        yield
    except specs.ManifestError as error:
        raise Malformed(f"spec.{error}") from None
