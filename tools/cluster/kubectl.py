"""A kubectl wrapper for the test cluster."""

import itertools
import json
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from tools.cluster import commands, settings

TIMEOUT_S: Final = 180
Object = dict[str, Any]
"""A Kubernetes object decoded from JSON."""


@dataclass(frozen=True)
class Kubectl:
    """Runs kubectl in one namespace. A failed command raises CommandError, except in `run` and
    `exec`.
    """

    namespace: str = ""

    def __call__(self, *args: str, stdin: str = "", timeout: float = TIMEOUT_S + 15) -> str:
        """Run a command and return its output."""
        return commands.run(*self._command(args), stdin=stdin, timeout=timeout)

    def run(self, *args: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a command without checking its exit code."""
        command, env = self._command(args), settings.environment()
        return subprocess.run(
            command,
            input=stdin,
            env=env,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def exec(self, workload: str, *args: str) -> subprocess.CompletedProcess[str]:
        """Run a command in a pod, or in the first pod of a workload."""
        return self.run("exec", workload, "--", *args)

    def apply(self, *objects: Object, flags: Sequence[str] = ()) -> None:
        """Apply objects with strict field validation."""
        manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        self("apply", "--validate=strict", *flags, "-f", "-", stdin=manifest)

    def get(self, resource: str) -> Object:
        """Return one object, such as "pod/anvilmq-0"."""
        return dict(json.loads(self("get", resource, "-o", "json")))

    def exists(self, resource: str) -> bool:
        return bool(self("get", resource, "--ignore-not-found", "-o", "name"))

    def list(self, kind: str, selector: str = "") -> Sequence[Object]:
        return list(json.loads(self("get", kind, f"--selector={selector}", "-o", "json"))["items"])

    def condition(self, resource: str, type: str = "Ready") -> Object:
        """Return one of the object's status conditions."""
        conditions: dict[str, Object] = {
            entry["type"]: entry for entry in self.get(resource)["status"]["conditions"]
        }
        return conditions[type]

    def patch(self, resource: str, change: Mapping[str, Any], *flags: str) -> None:
        """Apply a JSON merge patch."""
        self("patch", resource, "--type=merge", "--patch", json.dumps(change), *flags)

    def wait(self, *args: str, timeout: float = TIMEOUT_S) -> None:
        """Run `kubectl wait`."""
        self("wait", *args, f"--timeout={timeout:.0f}s", timeout=timeout + 15)

    def wait_for_reason(self, resource: str, reason: str, type: str = "Ready") -> None:
        """Wait until a status condition has the given reason."""
        self.wait(
            f"--for=jsonpath={{.status.conditions[?(@.type=='{type}')].reason}}={reason}", resource
        )

    def wait_for_rollout(self, workload: str) -> None:
        self("rollout", "status", workload, f"--timeout={TIMEOUT_S}s")

    def wait_for_log(self, workload: str, text: str, count: int = 1) -> None:
        """Follow a log from its beginning until `count` lines have contained the text."""
        with self.popen("logs", "--follow", workload) as process:
            assert process.stdout is not None
            matches = sum(
                1
                for _ in itertools.islice((line for line in process.stdout if text in line), count)
            )
        if matches < count:
            raise commands.CommandError(
                f"{workload} exited after {matches} of {count} lines containing {text!r}"
            )

    @contextmanager
    def popen(self, *args: str) -> Iterator[subprocess.Popen[str]]:
        """Run a command in the background with piped input and output, and kill it on exit."""
        pipe, env = subprocess.PIPE, settings.environment()
        with subprocess.Popen(
            self._command(args), stdin=pipe, stdout=pipe, text=True, env=env
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def diagnostics(self) -> str:
        """Return the namespace's objects, events and logs for a failure report."""
        queries = [
            "get all,pvc,secrets,configmaps -o wide",
            "get anvilmq -o yaml",
            "describe pods",
            "events",
        ]
        for pod in self.run("get", "pods", "-o", "name").stdout.split():
            queries += [f"logs {pod} --tail=200", f"logs {pod} --tail=200 --previous"]
        results = {query: self.run(*query.split()) for query in queries}
        return "\n".join(
            f"$ kubectl {query}\n{result.stdout or result.stderr}"
            for query, result in results.items()
        )

    def _command(self, args: Sequence[str]) -> Sequence[str]:
        return [
            "kubectl",
            f"--context=kind-{settings.CLUSTER_NAME}",
            f"--namespace={self.namespace}",
            *args,
        ]


def complete_lines(process: subprocess.Popen[str]) -> Iterator[str]:
    """Yield the lines of a process's output, omitting a last line that was cut short when the
    process was killed.
    """
    return (line for line in process.stdout or () if line.endswith("\n"))
