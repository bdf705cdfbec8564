"""Stubs, which replace the pods, requests and handlers of steps."""

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from anvilmq_local import patterns
from anvilmq_local.patterns import Coverage
from anvilmq_local.step_names import Names
from anvilmq_local.steps import LocalStep
from anvilmq_manifests import inline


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

    Args:
        runs_any_template: Whether every template can run alone, as in a test or `anvilmq dev`.
            A stub for a step of a template then applies wherever that template is nested.
    """

    def __init__(self, *, runs_any_template: bool) -> None:
        self._runs_any_template = runs_any_template
        self._stubs: list[Stub] = []
        # The templates whose runs have a step whose whole path the stub matches.
        self._direct_templates: dict[Stub, set[str]] = {}

    def __iter__(self) -> Iterator[Stub]:
        return iter(self._stubs)

    def add(self, stub: Stub, steps: Sequence[LocalStep]) -> None:
        """Add a stub. Raises ValueError unless its pattern can match a step that runs a job.

        Approvals and nested templates have no job of their own (their `target` is None), so they
        cannot be stubbed.
        """
        matched = [step for step in steps if patterns.coverage(stub.pattern, step.names.own)]
        if any(step.target for step in matched):
            self._stubs.append(stub)
            self._direct_templates[stub] = {
                step.names.template
                for step in matched
                if step.target and patterns.coverage(stub.pattern, step.names.paths)
            }
        elif not matched:
            choices = list_paths(step for step in steps if step.target)
            raise ValueError(f"no step matches {stub.pattern!r}; {choices}")
        elif matched[0].is_approval:
            raise ValueError(f"step {matched[0].path} is an approval; approve or reject it instead")
        else:
            path = matched[0].path
            raise ValueError(
                f"step {path} runs a template; stub the steps inside it, as in '{path}.*'"
            )

    def find(self, names: Names) -> Stub | None:
        """Return the stub for a running job, or None.

        An exact name wins over a wildcard pattern, and otherwise the latest stub wins.
        """
        latest_first = self._stubs[::-1]
        inner_paths = names.inner_paths if self._runs_any_template else ()
        # A stub that names an outer step of this run was probably written for that step. It applies
        # to a nested step of the same name only if no other stub does.
        for_nested_steps = [
            stub for stub in latest_first if names.template not in self._direct_templates[stub]
        ]
        wildcard_matches = [
            stub
            for stub in latest_first
            if patterns.matches(stub.pattern, names.own)
            or (stub in for_nested_steps and patterns.matches(stub.pattern, inner_paths))
        ]
        return (
            _with_exact_name(latest_first, names.own)
            or _with_exact_name(for_nested_steps, inner_paths)
            or next(iter(wildcard_matches), None)
            or _with_exact_name(latest_first, inner_paths)
            or _first_match(latest_first, inner_paths)
        )

    def coverage(self, step: LocalStep) -> Coverage:
        """Return how many of a step's jobs have a stub. A loop has one job for each item."""
        return max((self._coverage(stub, step) for stub in self._stubs), default=Coverage.NONE)

    def matches_all_jobs(self, step: LocalStep) -> bool:
        """Return whether all of a step's jobs have a stub, which for a loop means every item."""
        return self.coverage(step) is Coverage.ALL

    def matches_any_job(self, step: LocalStep) -> bool:
        """Return whether a stub can match at least one of a step's jobs, such as one loop item."""
        return self.coverage(step) is not Coverage.NONE

    def matched_steps(self, stub: Stub, steps: Iterable[LocalStep]) -> list[LocalStep]:
        """Return the steps of which a stub can match a job."""
        return [step for step in steps if step.target and self._coverage(stub, step)]

    def template_name_warning(self, stub: Stub, steps: Iterable[LocalStep]) -> str | None:
        """Return a warning if a pattern matches steps only through the name of their template.

        The job of a step's own pod or request is named TEMPLATE/STEP, so `deploy*` matches every
        step of the template `deploy`. A pattern with a slash does that on purpose.
        """
        if "/" in stub.pattern:
            return None
        surprising = []
        for step in steps:
            own_name = step.path.rpartition(".")[2]
            has_generated_name = step.target == inline.step_target(step.resource.name, own_name)
            by_path = patterns.coverage(stub.pattern, self._paths(step))
            if has_generated_name and by_path < patterns.coverage(stub.pattern, step.names.own):
                surprising.append(step)
        if not surprising:
            return None
        return (
            f"the stub {stub.pattern!r} also replaces {join_paths(surprising)}, because it matches "
            f"the name of the template {surprising[0].resource.name}; use a narrower pattern, or "
            f"write '{surprising[0].resource.name}/*' for all of its steps"
        )

    def _coverage(self, stub: Stub, step: LocalStep) -> Coverage:
        return patterns.coverage(stub.pattern, (*step.names.own, *self._paths(step)))

    def _paths(self, step: LocalStep) -> tuple[str, ...]:
        if self._runs_any_template:
            return (*step.names.paths, *step.names.inner_paths)
        return step.names.paths


def _with_exact_name(stubs: Sequence[Stub], names: Sequence[str]) -> Stub | None:
    """Return the first stub for the most specific name that has one."""
    for name in names:
        for stub in stubs:
            if stub.pattern == name:
                return stub
    return None


def _first_match(stubs: Sequence[Stub], names: Sequence[str]) -> Stub | None:
    return next((stub for stub in stubs if patterns.matches(stub.pattern, names)), None)


def list_paths(steps: Iterable[LocalStep]) -> str:
    """Return the end of an error message, which suggests these steps' paths."""
    paths = join_paths(steps)
    return f"use one of {paths}" if paths else "there is no such step in the manifests"


def join_paths(steps: Iterable[LocalStep]) -> str:
    """Return the paths of up to 20 of these steps."""
    paths = list(dict.fromkeys(step.path for step in steps))
    return ", ".join(paths[:20]) + (", …" if len(paths) > 20 else "")
