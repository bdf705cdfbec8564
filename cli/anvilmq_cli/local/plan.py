"""Reads the input of a local run, and checks it together with the options before anything
starts.
"""

import contextlib
import importlib
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from anvilmq_cli import exits
from anvilmq_cli.input import files, values
from anvilmq_cli.local.flags import LocalFlags
from anvilmq_cli.output.terminal import Terminal
from anvilmq_common.install import needs_extra
from anvilmq_local import bundle as bundles
from anvilmq_local import preflight, steps
from anvilmq_local.bundle import Bundle, Resource
from anvilmq_local.steps import DefinedHandler, LocalStep, Target
from anvilmq_local.stubs import Stub, Stubs
from anvilmq_manifests import pod_checks
from anvilmq_manifests.resources import WORKER_POOL
from anvilmq_manifests.specs import ManifestError


class Plan(NamedTuple):
    """The steps that a local command can run, with their stubs and settings.

    Attributes:
        steps: The steps that can run. A step's `target` is the queue and name of its job, if it has
            one.
        handlers: The pods and HTTP requests that the manifests define, by target.
        real: The handlers of those steps that are not replaced by a stub (a fixed result) in all of
            their jobs.
    """

    bundle: Bundle
    steps: Sequence[LocalStep]
    handlers: dict[Target, DefinedHandler]
    real: Sequence[DefinedHandler]
    stubs: Stubs
    images: dict[str, str]
    volumes: dict[str, Path]
    flags: LocalFlags

    @property
    def needs_engine(self) -> bool:
        """Whether a container engine such as Docker is needed, because some pod is not replaced by
        a stub.
        """
        return any(defined.handler.pod is not None for defined in self.real)

    @property
    def worker_steps(self) -> list[LocalStep]:
        """The steps that need the user's own worker, because the manifests define no pod or HTTP
        request for them.
        """
        return [step for step in self.steps if step.target and step.target not in self.handlers]


@contextlib.contextmanager
def as_usage_error() -> Iterator[None]:
    """Turn a ManifestError in the block into a UsageError that names no option."""
    try:
        yield
    except ManifestError as error:
        raise exits.UsageError("", str(error)) from None


def read(paths: Iterable[str], terminal: Terminal) -> Bundle:
    """Read files, directories and standard input. Raises UsageError or ManifestError."""
    bundle = Bundle()
    for path in paths:
        names = ["-"] if path == "-" else [str(file) for file in bundles.files_in(Path(path))]
        for name in names:
            data = files.read(flag="", path=name, terminal=terminal)
            bundle.add(data, files.display_name(name))
    for warning in bundle.file_warnings:
        terminal.error(f"warning: {warning}")
    if bundle.rejections:
        raise ManifestError("\nerror: ".join(bundle.rejections))
    if bundle.skipped:
        kinds = ", ".join(f"{count} {kind}" for kind, count in bundle.skipped.items())
        terminal.note(f"skipped the resources that a local run does not use: {kinds}")
    return bundle


def build(
    bundle: Bundle,
    runnable: Sequence[LocalStep],
    flags: LocalFlags,
    *,
    runs_any_template: bool = False,
) -> Plan:
    """Return the plan for the `runnable` steps, after checking that they can run on this machine.

    A handler is the pod or HTTP request that runs a step's job. A stub, from --stub or --fail,
    replaces it with a fixed outcome. With --no-retry, this edits the bundle's jobs in place.
    Raises UsageError or ManifestError.
    """
    if flags["no_retry"]:
        for job in bundle.jobs():
            job["maxAttempts"] = 1
    handlers = steps.handlers(bundle)  # By target, which is a queue and a job name.
    stubs = _stubs(flags, runnable, runs_any_template=runs_any_template)
    used_handlers = {
        step.target: handlers[step.target] for step in runnable if step.target in handlers
    }
    unstubbed_handlers = {
        step.target: used_handlers[step.target]
        for step in runnable
        if step.target in used_handlers and not stubs.matches_all_jobs(step)
    }
    volumes = _volumes(flags, used_handlers.values())
    # Even a stubbed pod must render to a manifest. A handler that really runs also needs its
    # Secrets and volumes on this machine.
    for defined in used_handlers.values():
        preflight.check_renders(defined)
    _check_platform(flags["platform"])
    ignored = _ignored_fields(flags, used_handlers.values())
    preflight.check_runs(unstubbed_handlers.values(), bundle, volumes, ignored)
    plan = Plan(
        bundle=bundle,
        steps=runnable,
        handlers=handlers,
        real=list(unstubbed_handlers.values()),
        stubs=stubs,
        images=_images(flags, used_handlers.values()),
        volumes=volumes,
        flags=flags,
    )
    if plan.needs_engine:
        with needs_extra("local"):
            importlib.import_module("docker")
    if any(defined.handler.http is not None for defined in plan.real):
        with needs_extra("local"):
            importlib.import_module("aiohttp")
    return plan


def print_warnings(plan: Plan, resources: Iterable[Resource], terminal: Terminal) -> None:
    """Print the likely mistakes in these templates and schedulers and in the pools, and the pod
    fields that a local run ignores.
    """
    for warning in plan.bundle.warnings([*resources, *plan.bundle.of(WORKER_POOL)]):
        terminal.error(f"warning: {warning}")
    ignored = preflight.unapplied_fields(plan.real)  # `real` omits the stubbed handlers.
    if ignored:
        terminal.note(f"ignoring the fields that only a cluster applies: {', '.join(ignored)}")
    if {"serviceAccountName", "serviceAccount"} & set(ignored):
        terminal.error(
            "warning: a local pod has no service account token, so it cannot call Kubernetes or a cloud"
        )


def _stubs(flags: LocalFlags, runnable: Sequence[LocalStep], *, runs_any_template: bool) -> Stubs:
    """Build the stubs from --stub and --fail. Raises UsageError if a result is not JSON or a
    pattern matches no job.
    """
    listed = []
    for pattern, text in values.pairs("--stub", flags["stub"]).items():
        try:
            result = msgspec.json.decode(text)
        except msgspec.DecodeError, RecursionError:
            remedy = f"""write null, a number, or a value such as '{pattern}="text"'"""
            raise exits.UsageError(
                "--stub", f"the result of {pattern} is not JSON; {remedy}"
            ) from None
        listed.append(("--stub", Stub(pattern, result=result)))
    listed += [
        ("--fail", Stub(pattern, error="failed because of --fail"))
        for pattern in flags["fail"] or ()
    ]
    stubs = Stubs(runs_any_template=runs_any_template)
    for flag, stub in listed:
        try:
            stubs.add(stub, runnable)
        except ValueError as error:
            raise exits.UsageError(flag, str(error)) from None
    return stubs


def _volumes(flags: LocalFlags, handlers: Iterable[DefinedHandler]) -> dict[str, Path]:
    """Return the absolute directory for each --volume NAME=DIR.

    Raises UsageError unless the directory exists, and a pod has a claim or a host path with that
    volume name.
    """
    known = _claim_and_host_path_names(handlers)
    volumes = {}
    for name, directory in values.pairs("--volume", flags["volume"]).items():
        if name not in known:
            choices = f"use one of {', '.join(known)}" if known else "remove the option"
            raise exits.UsageError(
                "--volume",
                f"no pod has a claim or a host path in a volume named {name!r}; {choices}",
            )
        path = Path(directory).expanduser()
        if not directory or not path.exists():
            raise exits.UsageError(
                "--volume", f"{directory!r} does not exist; create the directory first"
            )
        volumes[name] = path.resolve()
    return volumes


def _check_platform(platform: str | None) -> None:
    if platform is not None and not re.fullmatch(r"linux(/[a-z0-9]+){1,2}", platform):
        raise exits.UsageError(
            "--platform", f"{platform!r} is not a Linux platform; write linux/amd64 or linux/arm64"
        )


def _ignored_fields(flags: LocalFlags, handlers: Collection[DefinedHandler]) -> list[str]:
    """Return each --ignore-field. Raises UsageError unless it names a pod's unsupported field."""
    known = preflight.unapplied_fields(handlers)
    names = flags["ignore_field"] or []
    if "projected" in names and _empty_projected_volumes(handlers):
        known.append("projected")
    for name in names:
        if name not in known:
            choices = f"use one of {', '.join(known)}" if known else "remove the option"
            raise exits.UsageError(
                "--ignore-field", f"no pod has an unsupported field named {name!r}; {choices}"
            )
    return names


def _empty_projected_volumes(handlers: Iterable[DefinedHandler]) -> bool:
    """Turn each projected volume into an emptyDir in place, and return whether there was one.

    `--ignore-field projected` is accepted for every such volume.
    """
    pods = [defined.handler.pod for defined in handlers if defined.handler.pod is not None]
    has_projected = False
    for pod in pods:
        volumes = pod["spec"].get("volumes", [])
        for index, volume in enumerate(volumes):
            if "projected" in volume:
                volumes[index] = {"name": volume["name"], "emptyDir": {}}
                has_projected = True
    return has_projected


def _claim_and_host_path_names(handlers: Iterable[DefinedHandler]) -> list[str]:
    """Return the sorted names of the persistentVolumeClaim and hostPath volumes in the pods."""
    pods = [defined.handler.pod for defined in handlers if defined.handler.pod is not None]
    names = set()
    for pod in pods:
        for volume in pod["spec"].get("volumes", ()):
            if volume.keys() & {"persistentVolumeClaim", "hostPath"}:
                names.add(volume["name"])
    return sorted(names)


def _may_name_image(name: str, image: str) -> bool:
    """Return whether `name` can refer to a pod's `image`. It may omit the tag or the digest."""
    if "$(" in image:
        return True  # A `$(...)` reference is filled in at run time, and could be any image.
    return image == name or image.startswith((f"{name}:", f"{name}@"))


def _images(flags: LocalFlags, handlers: Iterable[DefinedHandler]) -> dict[str, str]:
    """Return the substitute for each --image OLD=NEW. Raises UsageError if NEW is empty or no pod
    can use OLD.
    """
    pods = [defined.handler.pod for defined in handlers if defined.handler.pod is not None]
    known = sorted(
        {container["image"] for pod in pods for _, container in pod_checks.containers(pod)}
    )
    substitutes = values.pairs("--image", flags["image"])
    for old, new in substitutes.items():
        if not new:
            raise exits.UsageError(
                "--image", f"the new image for {old} is empty; write {old}=IMAGE"
            )
        # A misspelled name would otherwise run the original image.
        if not any(_may_name_image(old, image) for image in known):
            choices = f"use one of {', '.join(known)}" if known else "remove the option"
            raise exits.UsageError("--image", f"no pod has the image {old!r}; {choices}")
    return substitutes
