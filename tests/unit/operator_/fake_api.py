"""A fake Kubernetes API server with fault injection, served over HTTP.

It supports UIDs, generations, resource versions, preconditions, pagination, a simplified
server-side apply, and watches without deletion events. It has no schema validation, field ownership
or controllers.
"""

import asyncio
import copy
import itertools
import json
import math
import re
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

import yaml
from aiohttp.test_utils import RawTestServer
from aiohttp.web import BaseRequest, Response, json_response

from anvilmq_operator import conditions
from anvilmq_operator.clock import Clock, SystemClock

Object = dict[str, Any]
WRITES = ("POST", "PATCH", "PUT", "DELETE")
PLURALS = {
    "Broker": "anvilmq.io/v1alpha1/brokers",
    "JobScheduler": "anvilmq.io/v1alpha1/jobschedulers",
    "Queue": "anvilmq.io/v1alpha1/queues",
    "FlowTemplate": "anvilmq.io/v1alpha1/flowtemplates",
    "FlowRun": "anvilmq.io/v1alpha1/flowruns",
    "WorkerPool": "anvilmq.io/v1alpha1/workerpools",
    "Job": "batch/v1/jobs",
    "ControllerRevision": "apps/v1/controllerrevisions",
    "CronJob": "batch/v1/cronjobs",
    "RoleBinding": "rbac.authorization.k8s.io/v1/rolebindings",
    "StatefulSet": "apps/v1/statefulsets",
    "Deployment": "apps/v1/deployments",
    "PodDisruptionBudget": "policy/v1/poddisruptionbudgets",
    "NetworkPolicy": "networking.k8s.io/v1/networkpolicies",
    "Service": "v1/services",
    "ServiceAccount": "v1/serviceaccounts",
    "Secret": "v1/secrets",
    "PersistentVolumeClaim": "v1/persistentvolumeclaims",
    "Pod": "v1/pods",
    "Namespace": "v1/namespaces",
    "Event": "v1/events",
}
KINDS = {place.rpartition("/")[2]: kind for kind, place in PLURALS.items()}

_FIELDS = {
    "metadata.name": lambda item, value: item["metadata"]["name"] == value,
    "involvedObject.uid": lambda item, value: item["involvedObject"]["uid"] == value,
    "type": lambda item, value: item.get("type") == value,
    "status.phase!": lambda item, value: item.get("status", {}).get("phase") != value,
}
"""The field selectors that are supported. Any other selects everything."""

GROUPS: Object = {
    "versions": ["v1"],
    "groups": [
        {
            "name": group,
            "versions": [{"version": version}],
            "preferredVersion": {"version": version},
        }
        for group, version in (("anvilmq.io", "v1alpha1"), ("apps", "v1"))
    ],
}


class Call(NamedTuple):
    """A recorded API request."""

    method: str
    kind: str
    name: str
    subresource: str = ""
    is_dry_run: bool = False

    @property
    def is_write(self) -> bool:
        """Whether the request modifies an object."""
        return self.method in WRITES

    def __str__(self) -> str:
        place = f"{self.kind}/{self.name}" if self.name else self.kind
        return f"{self.method} {place}" + (f"/{self.subresource}" if self.subresource else "")


class Fault(NamedTuple):
    """An error response to return for the next `times` matching requests."""

    match: Callable[[Call], bool]
    code: int
    message: str
    cause: str
    times: int


class FakeApi:
    """Stores objects, records requests and injects faults."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.objects: dict[tuple[str, str, str], Object] = {}
        self.calls: list[Call] = []
        self.bodies: list[Any] = []
        self.authorizations: list[str | None] = []
        self.statuses: list[tuple[str, Object]] = []
        """Every status that was written, with its kind."""
        self.served = set(PLURALS)
        self.url = ""
        self.denied_namespaces: set[str] = set()
        self.watches: set[tuple[str, str]] = set()
        self.silent_watches = 0
        """How many of the watches, in the order of their opening, have stopped sending events."""
        self.opened_watches = 0
        self.undeclared: set[str] = set()
        """Status fields that the CRDs lack. They are rejected, or dropped if `prunes` is true."""
        self.prunes = False
        self.undeclared_in_handlers: set[str] = set()
        """Fields of a WorkerPool's handlers that its CRD lacks."""
        self.job_quota = math.inf
        self.pod_log = ""
        self.pod_log_tail = ""
        """The response to a request with tailLines, if it is not the whole log."""
        self.mutate: Callable[[Object], None] = lambda _: None
        """A mutating admission webhook for applied objects."""
        self._is_closing = False
        self._change = asyncio.Event()
        self._faults: list[Fault] = []
        self._numbers = itertools.count(1)

    def put(self, kind: str, body: Object, namespace: str = "shop") -> Object:
        """Store an object as another client would. Changing the spec increments the generation."""
        meta = body.setdefault("metadata", {})
        meta.setdefault("namespace", "" if kind == "Namespace" else namespace)
        place = (kind, meta["namespace"], meta["name"])
        before = self.objects.get(place)
        body.setdefault("kind", kind)
        meta.setdefault(
            "uid", before["metadata"]["uid"] if before else f"uid-{next(self._numbers)}"
        )
        created = before["metadata"].get("creationTimestamp") if before else None
        meta.setdefault("creationTimestamp", created or conditions.rfc3339(self.clock.wall_ms()))
        generation = before["metadata"].get("generation", 1) if before else 1
        changed = before is not None and before.get("spec") != body.get("spec")
        meta["generation"] = generation + 1 if changed else generation
        if before is not None and "status" in before:
            body.setdefault("status", before["status"])
        self.objects[place] = body
        self._changed(body)
        return body

    def get(self, kind: str, name: str, namespace: str = "shop") -> Object:
        """Return a stored object."""
        return self.objects[kind, "" if kind == "Namespace" else namespace, name]

    def has(self, kind: str, name: str) -> bool:
        """Return whether the object exists in the default test namespace."""
        return (kind, "shop", name) in self.objects

    def drop(self, kind: str, name: str, namespace: str = "shop") -> Object:
        """Remove and return an object without sending a watch event."""
        return self.objects.pop((kind, namespace, name))

    def fail(
        self,
        code: int,
        message: str = "injected failure",
        *,
        cause: str = "",
        times: int = 1,
        **match: str,
    ) -> None:
        """Fail the next requests that match the given method, kind, name and subresource."""

        def matches(call: Call) -> bool:
            return all(getattr(call, key) == value for key, value in match.items())

        self._faults.append(Fault(matches, code, message, cause, times))

    def stop_failing(self) -> None:
        """Remove the remaining faults."""
        self._faults.clear()

    def writes(self) -> list[str]:
        """Return the write requests since the last call to `forget`, excluding Events."""
        return [str(call) for call in self.calls if call.is_write and call.kind != "Event"]

    def events(self) -> list[str]:
        """Return the reasons of the posted Events."""
        result = [item for (kind, _, _), item in self.objects.items() if kind == "Event"]
        return [item["reason"] for item in result]

    def forget(self) -> None:
        """Clear the recorded requests."""
        self.calls.clear()
        self.bodies.clear()

    async def wait_changed(self) -> None:
        """Wait for the next write."""
        await self._change.wait()

    def close(self) -> None:
        """End the watches."""
        self._is_closing = True
        self._change.set()

    async def respond(self, request: BaseRequest) -> Response:
        """Serve an HTTP request."""
        return self.handle(
            request.method, request.path, request.query, request.headers, await request.text()
        )

    def handle(
        self,
        method: str,
        path: str,
        query: Mapping[str, str],
        headers: Mapping[str, str],
        text: str,
    ) -> Response:
        """Record a request and return its response."""
        call, namespace = _parse(path, method)
        # The YAML parser is slow.
        body = yaml.safe_load(text) if "\\U" in text else json.loads(text or "null")
        self.calls.append(call._replace(is_dry_run="dryRun" in query))
        self.bodies.append(body)
        self.authorizations.append(headers.get("Authorization"))
        for fault in self._faults:
            if fault.match(call):
                self._faults.remove(fault)
                if fault.times > 1:
                    self._faults.append(fault._replace(times=fault.times - 1))
                return _status(fault.code, fault.message, fault.cause)
        if namespace in self.denied_namespaces:
            return _status(403, "forbidden")
        if call.kind and call.kind not in self.served:
            return _status(404, "the server could not find the requested resource")
        if not call.kind:
            return json_response(self._discover(path))
        return self._serve(call, namespace, body, query)

    def _changed(self, body: Object) -> None:
        body["metadata"]["resourceVersion"] = str(next(self._numbers))
        self._change.set()
        self._change = asyncio.Event()

    def _discover(self, path: str) -> Object:
        """Build an API discovery response."""
        group = path.removeprefix("/apis/").removeprefix("/api/")
        kinds = [
            kind
            for kind, place in PLURALS.items()
            if place.rpartition("/")[0] == group and kind in self.served
        ]
        return GROUPS | {"resources": [_described(kind) for kind in kinds]}

    def _serve(self, call: Call, namespace: str, body: Any, params: Mapping[str, str]) -> Response:
        if params.get("watch") == "true":
            self.watches.add((call.kind, namespace))
            self.opened_watches += 1
            return Response(
                body=self._watch(
                    call.kind, int(params.get("resourceVersion", 0)), self.opened_watches
                )
            )
        place = (call.kind, namespace, call.name)
        live = self.objects.get(place)
        if call.method == "GET" and not call.name:
            return self._list(call.kind, namespace, params)
        jobs = sum(kind == "Job" for kind, _, _ in self.objects)
        if (call.method, call.kind) == ("POST", "Job") and jobs >= self.job_quota:
            return _status(403, "exceeded quota: count/jobs.batch")
        if "dryRun" in params:
            return json_response(body)
        if call.method == "POST":
            return self._create(call.kind, namespace, body)
        if call.method == "PATCH" and "fieldManager" in params and params.get("force") == "true":
            return self._apply(place, body, call.subresource)
        if live is None:
            return _status(404, f"{call.kind} {call.name} not found")
        if call.method == "GET":
            return self._log(params) if call.subresource == "log" else json_response(live)
        if call.method == "PATCH":
            return self._patch(place, live, body)
        return self._delete(place, live, body or {})

    def _log(self, params: Mapping[str, str]) -> Response:
        return Response(
            text=self.pod_log_tail if "tailLines" in params and self.pod_log_tail else self.pod_log
        )

    def _list(self, kind: str, namespace: str, params: Mapping[str, str]) -> Response:
        result = [
            item
            for (k, ns, _), item in sorted(self.objects.items())
            if k == kind and namespace in ("", ns)
        ]
        for term in params.get("fieldSelector", "").split(","):
            field, _, value = term.partition("=")
            if field in _FIELDS:
                result = [item for item in result if _FIELDS[field](item, value)]
        for term in re.findall(r"(?:[^,(]|\(.*?\))+", params.get("labelSelector", "")):
            result = [item for item in result if _selects(term, item["metadata"].get("labels", {}))]
        start, limit = int(params.get("continue", "0")), int(params.get("limit", "500"))
        more = str(start + limit) if start + limit < len(result) else ""
        meta = {"continue": more, "resourceVersion": str(next(self._numbers))}
        return json_response({"items": result[start : start + limit], "metadata": meta})

    async def _watch(self, kind: str, since: int, number: int) -> AsyncIterator[bytes]:
        """Yield an event whenever an object of the kind changes."""
        while not self._is_closing:
            result = [
                copy.deepcopy(item)
                for (k, _, _), item in self.objects.items()
                if k == kind and _version(item) > since
            ]
            result = result if number > self.silent_watches else []
            for item in sorted(result, key=_version):
                since = _version(item)
                yield json.dumps({"type": "MODIFIED", "object": item}).encode() + b"\n"
            if not result:
                await self.wait_changed()

    def _create(self, kind: str, namespace: str, body: Object) -> Response:
        meta = body["metadata"]
        meta.setdefault("name", f"{meta.get('generateName', '')}{next(self._numbers)}")
        if (kind, namespace, meta["name"]) in self.objects:
            return _status(409, f"{kind} {meta['name']} already exists", reason="AlreadyExists")
        return json_response(self.put(kind, body, namespace))

    def _apply(self, place: tuple[str, str, str], body: Object, subresource: str) -> Response:
        live = self.objects.get(place)
        wanted_uid = body["metadata"].get("uid")
        self.mutate(body)
        for index, handler in enumerate(body.get("spec", {}).get("handlers", ())):
            for name in self.undeclared_in_handlers & handler.keys():
                cause = f".spec.handlers[{index}].{name}: field not declared in schema"
                return _status(500, f"failed to create typed patch object: {cause}")
        if live is None:
            if subresource or wanted_uid:
                return _status(404, f"{place[0]} {place[2]} not found")
            return json_response(self.put(place[0], copy.deepcopy(body), place[1]))
        if wanted_uid and wanted_uid != live["metadata"]["uid"]:
            return _status(409, "the UID precondition failed")
        if body["metadata"].get("resourceVersion") not in (
            None,
            live["metadata"]["resourceVersion"],
        ):
            return _status(409, "the object has been modified")
        if subresource == "status":
            for name in self.undeclared & body["status"].keys():
                if not self.prunes:
                    return _status(
                        500,
                        f"failed to create typed patch object: .status.{name}: field not declared in schema",
                    )
                del body["status"][name]
            self.statuses.append((place[0], body["status"]))
            of_others = {
                name: value
                for name, value in live.get("status", {}).items()
                if name in ("kopf", "notice")
            }
            live["status"] = copy.deepcopy(body["status"]) | of_others
        else:
            self._replace(live, body)
        self._changed(live)
        return json_response(live)

    def _replace(self, live: Object, body: Object) -> None:
        if live.get("spec") != body.get("spec"):
            live["metadata"]["generation"] += 1
        for name, value in body.items():
            if name == "metadata":
                # Server-side apply removes an owner that the manifest no longer lists.
                live["metadata"].pop("ownerReferences", None)
                live["metadata"].update(copy.deepcopy(value))
            else:
                live[name] = copy.deepcopy(value)

    def _patch(self, place: tuple[str, str, str], live: Object, body: Object) -> Response:
        version = body.get("metadata", {}).get("resourceVersion")
        if version is not None and version != live["metadata"]["resourceVersion"]:
            return _status(409, "the object has been modified")
        _merge(live, body)
        self._changed(live)
        return json_response(live)

    def _delete(self, place: tuple[str, str, str], live: Object, body: Object) -> Response:
        uid = (body.get("preconditions") or {}).get("uid")
        if uid is not None and uid != live["metadata"]["uid"]:
            return _status(409, "the UID precondition failed")
        del self.objects[place]
        return json_response({"kind": "Status", "status": "Success"})


@asynccontextmanager
async def serving(clock: Clock | None = None) -> AsyncIterator[FakeApi]:
    """Run the fake API server on a free loopback port. It dates objects by the real time unless it
    has a clock.
    """
    api = FakeApi(clock or SystemClock())
    async with RawTestServer(api.respond) as server:
        api.url = str(server.make_url(""))
        try:
            yield api
        finally:
            api.close()


def _parse(path: str, method: str) -> tuple[Call, str]:
    parts = [part for part in path.split("/") if part]
    parts = parts[2:] if parts[0] == "api" else parts[3:]
    namespace = ""
    if len(parts) > 2 and parts[0] == "namespaces":
        namespace, parts = parts[1], parts[2:]
    kind = KINDS[parts[0]] if parts else ""
    name = parts[1] if len(parts) > 1 else ""
    return Call(method.upper(), kind, name, parts[2] if len(parts) > 2 else ""), namespace


def _selects(term: str, labels: Mapping[str, str]) -> bool:
    if match := re.fullmatch(r"(\S+) in \((.*)\)", term):
        return labels.get(match[1]) in match[2].split(",")
    name, equals, value = term.partition("=")
    if equals:
        return labels.get(name[:-1]) != value if name.endswith("!") else labels.get(name) == value
    return name[1:] not in labels if name.startswith("!") else name in labels


def _version(item: Object) -> int:
    return int(item["metadata"]["resourceVersion"])


def _described(kind: str) -> Object:
    name = PLURALS[kind].rpartition("/")[2]
    verbs = ["list", "watch", "patch"]
    return {
        "kind": kind,
        "name": name,
        "singularName": kind.lower(),
        "namespaced": True,
        "verbs": verbs,
    }


def _merge(into: Object, patch: Object) -> None:
    for name, value in patch.items():
        if value is None:
            into.pop(name, None)
        elif isinstance(value, dict) and isinstance(into.get(name), dict):
            _merge(into[name], value)
        else:
            into[name] = copy.deepcopy(value)


def _status(code: int, message: str, cause: str = "", *, reason: str = "") -> Response:
    default_reason = {
        404: "NotFound",
        409: "Conflict",
        410: "Expired",
        422: "Invalid",
        429: "TooManyRequests",
    }.get(code, "")
    status: Object = {
        "kind": "Status",
        "status": "Failure",
        "code": code,
        "reason": reason or default_reason,
        "message": message,
    }
    if cause:
        status["details"] = {
            "causes": [{"reason": cause, "message": message, "field": "metadata.namespace"}]
        }
    return json_response(status, status=code)
