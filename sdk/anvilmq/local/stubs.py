"""Stubs, which replace the pods, requests and handlers of steps."""

from __future__ import annotations

import fnmatch
import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from anvilmq.local.steps import ANY_INDEX, Step


class StubRequest(msgspec.Struct, frozen=True):
    """The HTTP request that a stubbed step would have sent.

    Attributes:
        method: The request method.
        url: The URL. It is empty if it comes from a Secret that the manifests lack.
        headers: The headers, including those from a Secret in the manifests.
        body: The body, which is None for a GET request.
    """

    method: str
    url: str
    headers: Mapping[str, str]
    body: bytes | None

    def __repr__(self) -> str:
        # Omit the URL and the headers, which can be secret, because a failed test prints this.
        return f"<StubRequest {self.method}>"


class StubCall(msgspec.Struct, frozen=True):
    """One attempt of a stubbed step.

    Attributes:
        step: The path of the step, such as `load.0` for the first item of the loop `load`.
        attempt: The number of the attempt, starting at 1.
        data: The job's payload, decoded from JSON.
        env: The variables of the pod's first container, apart from those whose Secret or ConfigMap
            the manifests lack.
        command: That container's `command` followed by its `args`, with their variables replaced.
        pod: The pod as it would have been created, or None if the step has no pod.
        request: The HTTP request, or None if the step has none.
    """

    step: str
    attempt: int
    data: Any = None
    env: Mapping[str, str] = {}
    command: Sequence[str] = ()
    pod: Mapping[str, Any] | None = None
    request: StubRequest | None = None

    def __repr__(self) -> str:
        # Omit the variables and the command, because they can hold the values of Secrets.
        return f"<StubCall {self.step}, attempt {self.attempt}>"


class StubFailed(Exception):
    """A stub has failed its attempt."""


class Stub:
    """A replacement for the steps that match a pattern. Create one with `Env.stub`.

    Attributes:
        calls: The attempts so far, in the order in which they started.
    """

    def __init__(
        self,
        pattern: str,
        *,
        result: object = None,
        error: str | None = None,
        exit_code: int = 1,
        duration_s: float = 0,
        function: Callable[[StubCall], object] | None = None,
    ) -> None:
        self.calls: list[StubCall] = []
        self.pattern = pattern
        self.exit_code = exit_code
        self.duration_s = duration_s
        self._result = result
        self._error = error
        self._function = function

    async def _run(self, call: StubCall) -> object:
        """Return the result for a call. Raises StubFailed, or the function's AssertionError."""
        if self._error is not None:
            raise StubFailed(self._error)
        if self._function is None:
            return self._result
        try:
            result = self._function(call)
            return await result if inspect.isawaitable(result) else result
        except AssertionError:
            raise
        except Exception as error:
            raise StubFailed(f"{type(error).__name__}: {error}") from error


class Stubs:
    """Chooses the stub for a step.

    A stub for the step's exact name wins over a wildcard pattern. Otherwise the latest stub wins.
    """

    def __init__(self) -> None:
        self._stubs: list[Stub] = []

    def add(self, stub: Stub, steps: Sequence[Step]) -> None:
        """Add a stub. Raises ValueError unless its pattern can match a step that runs a job.

        Approvals and nested templates have no job of their own (their `target` is None), so they
        cannot be stubbed.
        """
        matched = [step for step in steps if may_match(stub.pattern, step)]
        if any(step.target for step in matched):
            self._stubs.append(stub)
        elif not matched:
            raise ValueError(
                f"no step matches {stub.pattern!r}; {list_paths(step for step in steps if step.target)}"
            )
        elif matched[0].is_approval:
            raise ValueError(f"step {matched[0].path} is an approval; approve or reject it instead")
        else:
            path = matched[0].path
            raise ValueError(
                f"step {path} runs a template; stub the steps inside it, as in '{path}.*'"
            )

    def find(self, *names: str) -> Stub | None:
        """Return the stub for a step, or None.

        `names` all identify that one step, the most specific first: its path (`load.3`), its path
        without loop indexes (`load`), and its job's name.
        """
        latest_first = self._stubs[::-1]
        for name in names:
            for stub in latest_first:
                if stub.pattern == name:
                    return stub
        return next((stub for stub in latest_first if matches(stub.pattern, *names)), None)

    def matches_all_jobs(self, step: Step) -> bool:
        """Return whether all of a step's jobs have a stub, which for a loop means every item."""
        # `_names` returns no name with a specific loop index. A stub for a single item, such as
        # `load.3`, is therefore not found and does not count.
        return self.find(*_names(step)) is not None

    def matches_any_job(self, step: Step) -> bool:
        """Return whether a stub can match at least one of a step's jobs, such as one loop item."""
        return any(may_match(stub.pattern, step) for stub in self._stubs)


def matches(pattern: str, *names: str) -> bool:
    """Return whether a pattern matches one of a step's names."""
    return any(fnmatch.fnmatchcase(name, pattern) for name in names)


def may_match(pattern: str, step: Step) -> bool:
    """Return whether a pattern matches a step, or could match one of the step's loop items.

    For example, the pattern `load.3` could match an item of the loop `load`.
    """
    # A loop's items are not known before the run, so `item_path` has the placeholder ANY_INDEX in
    # place of each index. Replace the pattern's indexes too, so that the two can match.
    parts = [ANY_INDEX if part.isdecimal() else part for part in pattern.split(".")]
    return matches(pattern, *_names(step)) or matches(".".join(parts), step.item_path)


def without_indexes(path: str) -> str:
    """Remove the loop indexes from a path, so that `load.3.parse` becomes `load.parse`."""
    return ".".join(part for part in path.split(".") if not part.isdecimal())


def list_paths(steps: Iterable[Step]) -> str:
    """Return the end of an error message, which suggests up to 20 of these steps' paths."""
    paths = list(dict.fromkeys(step.path for step in steps))
    if not paths:
        return "there is no such step in the manifests"
    return f"use one of {', '.join(paths[:20])}" + (", …" if len(paths) > 20 else "")


def _names(step: Step) -> list[str]:
    """Return the names that a pattern can match: a step's path, item path and job name."""
    names = [step.path]
    if step.item_path:
        names.append(step.item_path)
    if step.target:
        _, job_name = step.target
        names.append(job_name)
    return names
