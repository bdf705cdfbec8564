"""Runs the containers of a pod in order, in place of the kubelet."""

import asyncio
import contextlib
import itertools
import shlex
import stat
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

import docker

from anvilmq.admin import Admin
from anvilmq.outcomes import HandlerFailed
from anvilmq_local import kubelet, preflight, required_data
from anvilmq_local.bundle import Bundle
from anvilmq_local.engine import connection, container_config, containers, ownership, volumes
from anvilmq_local.engine.archives import ArchiveMember, Files
from anvilmq_local.engine.connection import Engine, EngineError
from anvilmq_local.engine.container_config import Network
from anvilmq_local.engine.containers import Container
from anvilmq_local.engine.images import Image, Images
from anvilmq_local.engine.ownership import Owner
from anvilmq_local.engine.volumes import PodVolumes
from anvilmq_local.engine.workspace_files import WorkspaceFiles
from anvilmq_local.engine.workspaces import Volume, Workspaces
from anvilmq_local.pod_output import PodOutput
from anvilmq_local.runner import Workspace
from anvilmq_manifests import pod_checks
from anvilmq_manifests.inline import WORKSPACE_VOLUME

_DEFAULT_GRACE_S: Final = 30

Fields = Mapping[str, Any]


class Options(NamedTuple):
    """The images, volumes and network that the user supplies in place of a cluster's.

    Attributes:
        images: The image to use in place of another.
        volumes: The directory for each of a pod's volumes that is a claim or a host path.
        network: The name of the network to join, or None for the engine's default.
        pull: When to pull images, or None to follow each imagePullPolicy.
        platform: The platform of the images, such as "linux/amd64".
        ignored_fields: The unsupported fields of a pod that the user has chosen to ignore.
    """

    images: Mapping[str, str]
    volumes: Mapping[str, Path]
    network: str | None
    pull: str | None = None
    platform: str | None = None
    ignored_fields: Collection[str] = ()


class ContainerSetup(NamedTuple):
    """Everything that a container of a pod was created from."""

    pod: Fields
    container: Fields
    image: Image
    variables: Mapping[str, str]
    volumes: PodVolumes


class Node:
    """The state that the pods of one command share.

    Attributes:
        starting: Held while a container is created and started.
        keeps_failed_pods: Whether the volumes of each job's last failed pod stay, for a shell.
    """

    def __init__(
        self,
        engine: Engine,
        owner: Owner,
        bundle: Bundle,
        options: Options,
        images: Images,
        workspaces: Workspaces,
    ) -> None:
        self.engine = engine
        self.owner = owner
        self.bundle = bundle
        self.options = options
        self.images = images
        self.workspaces = workspaces
        self.workspace_files = WorkspaceFiles(engine, owner)
        self.keeps_failed_pods = False
        self._failed_pods: dict[str, _Pod] = {}
        self.starting = asyncio.Lock()
        self.running: set[Container] = set()
        self._pod_tasks: set[asyncio.Task[Any]] = set()
        self._numbers = itertools.count(1)
        self._removals: set[asyncio.Task[None]] = set()

    async def run(
        self, output: PodOutput, workspace: Workspace | None, timeout_s: int | None
    ) -> None:
        """Run `output.pod` until it has ended, and then remove its containers in the background.

        Raises Unresolved, HandlerFailed, or TimeoutError after the timeout.
        """
        pod = _Pod(self, output, f"anvilmq-{self.owner.id}-{next(self._numbers)}")
        task = asyncio.current_task()
        assert task is not None
        self._pod_tasks.add(task)  # This lets `stop` cancel it.
        if output.job_id in self._failed_pods:
            self._start_removal(self._failed_pods.pop(output.job_id).remove())
        has_succeeded = False
        try:
            try:
                async with asyncio.timeout(timeout_s), _active_deadline(output.pod):
                    await pod.run(workspace)
                has_succeeded = not output.has_failed
            finally:
                await pod.stop()
        except TimeoutError:
            # It is an OSError, so the next clause would report it as a failure of the engine.
            raise
        except connection.ERRORS as error:
            raise kubelet.Unresolved(
                f"the container engine failed ({connection.explain(error)})"
            ) from None
        finally:
            self._pod_tasks.discard(task)
            if self.keeps_failed_pods and not has_succeeded:
                self._failed_pods[output.job_id] = pod
            else:
                self._start_removal(pod.remove())

    def failed_container(self, job_id: str) -> ContainerSetup | None:
        """Return the last container that a job's failed pod started, if that pod has been kept."""
        pod = self._failed_pods.get(job_id)
        return None if pod is None else pod.last_setup

    async def remove_failed_pods(self) -> None:
        """Remove the pods that `keeps_failed_pods` has kept."""
        while self._failed_pods:
            _, pod = self._failed_pods.popitem()
            await pod.remove()

    def _start_removal(self, removal: Coroutine[Any, Any, None]) -> None:
        """Start a pod's removal as a task that `stop` waits for."""
        task = asyncio.create_task(removal)
        self._removals.add(task)
        task.add_done_callback(self._removals.discard)

    async def stop(self) -> None:
        """End the pods that are still running without a grace period, and wait until their
        containers are gone.
        """
        # The first cancellation starts a pod's graceful stop, and the next one interrupts it.
        while self._pod_tasks:
            for task in self._pod_tasks:
                task.cancel()
            await asyncio.wait(self._pod_tasks, timeout=0.1)
        await asyncio.gather(*self._removals)


@contextlib.asynccontextmanager
async def open_node(
    engine: Engine,
    admin: Admin,
    bundle: Bundle,
    options: Options,
    note: Callable[[str], None],
    store_id: str | None,
) -> AsyncIterator[Node]:
    """Yield a Node that runs pods on this engine, and remove its containers and volumes afterwards.

    `note` prints progress. `store_id` is the ID of the broker's database if that is kept after the
    command ends. The runs' workspace volumes are then kept too, so that a later command can use
    them. Raises EngineError.
    """
    try:
        if options.network is not None:
            await _check_network(engine, options.network)
        async with ownership.owning(engine) as owner:
            images = Images(
                engine, options.images, note, pull=options.pull, platform=options.platform
            )
            node = Node(
                engine, owner, bundle, options, images, Workspaces(engine, owner, admin, store_id)
            )
            try:
                yield node
            finally:
                await node.stop()
    except connection.ERRORS as error:
        remedy = "check that it is running; the next start removes any containers that are left"
        raise EngineError(
            f"the container engine failed ({connection.explain(error)}); {remedy}"
        ) from None


@contextlib.asynccontextmanager
async def _active_deadline(pod: Fields) -> AsyncIterator[None]:
    """Cancel the block and raise HandlerFailed after the pod's own activeDeadlineSeconds."""
    limit_s = pod["spec"].get("activeDeadlineSeconds")
    deadline = asyncio.timeout(limit_s)
    try:
        async with deadline:
            yield
    except TimeoutError:
        if not deadline.expired():
            raise
        raise HandlerFailed(
            f"the pod ran for longer than its spec.activeDeadlineSeconds of {limit_s}"
        ) from None


async def _check_network(engine: Engine, name: str) -> None:
    """Raise EngineError unless --network names an existing network other than the host's."""
    not_a_bridge = (
        "--network: a pod cannot use the host's network or a container's; name a bridge network"
    )
    if name == "host" or ":" in name:  # A colon marks a mode such as container:ID.
        raise EngineError(not_a_bridge)
    if name == "none":
        return  # Both engines have this mode, but only Docker lists it as a network.
    try:
        details = await engine.call(engine.api.inspect_network, name)
    except docker.errors.NotFound:
        raise EngineError(
            f"--network: the engine has no network named {name!r}; create it first"
        ) from None
    if details.get("Driver") == "host":
        raise EngineError(not_a_bridge)


class _Pod:
    """The containers and the volume of one pod."""

    def __init__(self, node: Node, output: PodOutput, name: str) -> None:
        self._node = node
        self._engine = node.engine
        self._output = output
        self._pod = output.pod
        self._name = name
        self._created_names: list[str] = []
        self._running: list[Container] = []
        self._sidecar_exits: dict[asyncio.Task[Fields], str] = {}
        self._first_sidecar: Container | None = None
        self.last_setup: ContainerSetup | None = None

    async def run(self, workspace: Workspace | None) -> None:
        """Start the containers in order, and stop at the first that fails.

        A sidecar keeps running once it is ready. Any other container must exit before the next one
        starts.
        """
        node = self._node
        self._check_rendered_pod(has_workspace=workspace is not None)
        listed = [container for _, container in pod_checks.containers(self._pod)]
        images = [await node.images.provide(container) for container in listed]
        main_image = images[-1]  # The init containers come first.
        pod_volumes = await self._prepare_volumes(main_image, workspace)
        for container, image in zip(listed, images, strict=True):
            started = await self._start(container, image, pod_volumes)
            is_sidecar = container.get("restartPolicy") == "Always"
            if is_sidecar:
                await self._await_sidecar(container, started)
                continue
            state = await self._unless_sidecar_exits(started.wait())
            self._mark_exited(started)
            await self._record_end(container, started, state, pod_volumes)
            if state["ExitCode"]:
                return

    def _check_rendered_pod(self, *, has_workspace: bool) -> None:
        """Repeat the preflight checks, now that references such as a Secret's name have their
        values.

        Raises Unresolved for the first problem.
        """
        supplied = list(self._node.options.volumes)
        if has_workspace:
            supplied.append(WORKSPACE_VOLUME)
        problems = preflight.pod_problems(
            {"spec": self._pod["spec"]},
            self._node.bundle,
            supplied,
            self._node.options.ignored_fields,
        )
        problem = next(problems, None)
        if problem is not None:
            raise kubelet.Unresolved(problem)
        for requirement, problem in required_data.missing_for_pod(self._pod, self._node.bundle):
            raise kubelet.Unresolved(f"{requirement.path}: {problem}")

    async def _prepare_volumes(self, image: Image, workspace: Workspace | None) -> PodVolumes:
        """Create the pod's own volume, find or create its workspace, and fill them with their
        initial files.
        """
        node = self._node
        own = await self._engine.call(
            self._engine.api.create_volume, self._name, labels=node.owner.labels
        )
        own_volume = Volume(self._name, own["Mountpoint"])
        binds = [f"{self._name}:{volumes.POD_MOUNT}"]
        workspace_volume: Volume | None = None
        if workspace is not None:
            workspace_volume = await node.workspaces.provide(workspace)
            binds.append(f"{workspace_volume.name}:{volumes.WORKSPACE_MOUNT}")
            self._record_workspace(workspace, workspace_volume)
        # The engine reads and writes a volume's files only through a container. This one never
        # starts, so any image works.
        config = {"Image": image.name, "Entrypoint": ["never-started"], "User": "0"}
        config_with_volumes = config | {"HostConfig": {"Binds": binds, "NetworkMode": "none"}}
        container_id = await self._create(config_with_volumes, image, self._name, labels={})
        files = Files(self._engine, container_id)
        pod_volumes = PodVolumes(self._pod, files, own_volume, self._output.notes)
        await pod_volumes.prepare(node.bundle, workspace_volume, node.options.volumes)
        if workspace and workspace_volume and workspace.scope_id == workspace.flow_id:
            fs_group = self._pod["spec"].get("securityContext", {}).get("fsGroup")
            await node.workspace_files.prepare(workspace_volume.name, image, files, fs_group)
        return pod_volumes

    def _record_workspace(self, workspace: Workspace, volume: Volume) -> None:
        """Save the name of the workspace's volume in the job's progress.

        If the volume is missing later, this record shows that the step's files were lost.
        """
        notes = self._output.notes
        notes.progress.workspace = volume.name
        # The scope is the run that owns the workspace. It is left unset if that is the whole flow.
        if workspace.scope_id != workspace.flow_id:
            notes.progress.scope = workspace.scope_id
        notes.save()

    async def _create(
        self, config: Fields, image: Image, name: str, labels: Mapping[str, str]
    ) -> str:
        """Create a container with the owner's labels, without starting it, and return its ID."""
        labelled = {**config, "Labels": {**self._node.owner.labels, **labels}}
        # A cancelled call can still create the container, which `remove` then finds by its name.
        self._created_names.append(name)
        created = await self._engine.call(
            self._engine.api.create_container_from_config, labelled, name, image.platform
        )
        return str(created["Id"])

    async def _start(self, container: Fields, image: Image, pod_volumes: PodVolumes) -> Container:
        """Create and start one container of the pod.

        Mounting a subPath that is a symbolic link could expose files on the engine's machine, so
        `pod_volumes.mounts` rejects links. A running container could create one between that check
        and the start, so those that can write to the same volumes are paused in the meantime.
        """
        node = self._node
        variables = kubelet.variables(self._pod, container, node.bundle)
        self.last_setup = ContainerSetup(self._pod, container, image, variables, pod_volumes)
        sub_path_volumes = pod_volumes.sub_path_sources(container)
        is_sidecar = container.get("restartPolicy") == "Always"
        labels = {ownership.SIDECAR_LABEL: "true"} if is_sidecar else {}
        # `node` holds the state that all pods share. This lock starts one container at a time.
        async with node.starting:
            writers = [
                other for other in node.running if not sub_path_volumes.isdisjoint(other.writes_to)
            ]
            network = await self._choose_network(writers)
            writers_paused = (
                containers.paused(self._engine, writers) if writers else contextlib.nullcontext()
            )
            async with writers_paused:
                mounts = await pod_volumes.mounts(container, variables)
                config = container_config.build(
                    self._pod,
                    container,
                    image,
                    variables,
                    mounts,
                    network=network,
                    engine=self._engine,
                )
                container_id = await self._create(
                    config, image, f"{self._name}-{container['name']}", labels
                )
                if self._engine.is_podman and container_config.needs_writable_root(config):
                    # Change the mode of / from Podman's 0555 to the 0755 that it has in a cluster.
                    await Files(self._engine, container_id).upload("/", {".": ArchiveMember(0o755)})
                writes_to = pod_volumes.writable_sources(container)
                if not container_config.runs_as_root(config):
                    await self._warn_of_unwritable_directories(container, writes_to)
                started = Container(self._engine, container_id, writes_to)
                self._running.append(started)
                node.running.add(started)
                await started.start(self._output.logs[container["name"]])
        return started

    async def _warn_of_unwritable_directories(
        self, container: Fields, writes_to: Collection[str]
    ) -> None:
        """Warn about each --volume that a rootless engine keeps a non-root user from changing."""
        for name, directory in self._node.options.volumes.items():
            if str(directory) not in writes_to:
                continue
            # The container's user may be in the directory's group, whose permissions then apply.
            mode = directory.stat().st_mode
            if mode & stat.S_IWGRP and mode & stat.S_IWOTH:
                continue
            details = await self._engine.call(self._engine.api.info)
            if "name=rootless" in (details.get("SecurityOptions") or ()):
                self._output.notes.warn(
                    f"container {container['name']} may be unable to write to --volume {name}, "
                    "because a rootless engine gives your files to the container's root user; "
                    f"run: chmod a+rwx {shlex.quote(str(directory))}"
                )

    async def _choose_network(self, paused: Collection[Container]) -> Network:
        """Return the network for the next container: that of the pod's first sidecar, or else the
        configured one.

        `paused` lists the containers that will be paused while the next one starts.
        """
        sidecar = self._first_sidecar
        if sidecar is None:
            return Network(self._node.options.network or "default")
        if self._engine.is_podman and sidecar in paused:
            # Podman refuses to join a paused container, but it accepts the path of that container's
            # namespace.
            return await sidecar.network_namespace()
        return Network(f"container:{sidecar.id}")

    async def _await_sidecar(self, container: Fields, started: Container) -> None:
        """Watch a sidecar for an exit, and wait until it passes any startup probe. Raises
        HandlerFailed.
        """
        if started.start_error:
            raise HandlerFailed(
                f"sidecar {container['name']} could not start: {started.start_error}"
            )
        if self._first_sidecar is None:
            self._first_sidecar = started  # The later containers join its network.
        self._sidecar_exits[asyncio.create_task(started.wait())] = container["name"]
        # The user can choose to ignore the other types of probe.
        if container.get("startupProbe", {}).keys() & {"exec", "tcpSocket"}:
            await self._unless_sidecar_exits(_probe_until_ready(container, started))

    async def _unless_sidecar_exits(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Await `work` and return its result.

        If a sidecar exits first, `work` is cancelled and HandlerFailed is raised.
        """
        task = asyncio.create_task(work)
        try:
            done, _ = await asyncio.wait(
                [task, *self._sidecar_exits], return_when=asyncio.FIRST_COMPLETED
            )
            if task in done:
                return task.result()
            exit_task = done.pop()
            sidecar_name = self._sidecar_exits[exit_task]
            problem = f"sidecar {sidecar_name} exited with code {exit_task.result()['ExitCode']}"
            raise HandlerFailed(f"{problem}; a cluster would restart it, but a local run cannot")
        finally:
            task.cancel()

    async def _record_end(
        self, container: Fields, started: Container, state: Fields, pod_volumes: PodVolumes
    ) -> None:
        """Record the exit code, the reason and the termination message of a container, as the
        kubelet would.
        """
        name = container["name"]
        log = self._output.logs[name]
        log.finish()
        if started.start_error:
            self._output.terminated(
                name, state["ExitCode"], started.start_error.encode(), "StartError"
            )
            return
        message = await pod_volumes.termination_message(container)
        if (
            state["ExitCode"]
            and not message
            and container.get("terminationMessagePolicy") == "FallbackToLogsOnError"
        ):
            message = log.tail
        self._output.terminated(
            name, state["ExitCode"], message, "OOMKilled" if state.get("OOMKilled") else ""
        )

    def _mark_exited(self, container: Container) -> None:
        """Stop tracking a container that is no longer running."""
        self._running.remove(container)
        self._node.running.discard(container)

    async def stop(self) -> None:
        """Stop the containers that are still running in reverse order, within one grace period."""
        # Stop watching the sidecars, whose exit is no longer a failure.
        for task in self._sidecar_exits:
            task.cancel()
        loop = asyncio.get_running_loop()
        ends_at = loop.time() + self._pod["spec"].get(
            "terminationGracePeriodSeconds", _DEFAULT_GRACE_S
        )
        for container in reversed(self._running.copy()):
            # A cancelled call may still be starting the container, so let it finish first.
            await self._engine.wait_for_pending_calls()
            await container.stop(max(0, round(ends_at - loop.time())))
            self._mark_exited(container)
        for log in self._output.logs.values():
            log.finish()

    async def remove(self) -> None:
        """Remove the containers and the volume. Leftovers are removed when the command ends."""
        with contextlib.suppress(*connection.ERRORS):
            # A cancelled call may still be creating a container, so let it finish first.
            await self._engine.wait_for_pending_calls()
            for name in reversed(self._created_names):
                await ownership.remove_container(
                    self._engine, name, may_be_running=bool(self._running)
                )
            await ownership.remove_volume(self._engine, self._name)
        self._node.running.difference_update(self._running)


async def _probe_until_ready(container: Fields, started: Container) -> None:
    """Repeat a sidecar's startup probe until it passes. Raises HandlerFailed once the kubelet would
    give up.
    """
    probe = container["startupProbe"]
    # An exec probe ignores the port. An unknown port name becomes 0, so its probe never passes.
    port = probe.get("tcpSocket", {}).get("port", 0)
    if isinstance(port, str):
        named = {one.get("name"): one.get("containerPort") for one in container.get("ports", ())}
        port = named.get(port, 0)
    await asyncio.sleep(probe.get("initialDelaySeconds", 0))
    loop = asyncio.get_running_loop()
    limit_s = probe.get("periodSeconds", 10) * probe.get("failureThreshold", 3)
    give_up_at = loop.time() + limit_s
    # Allow as much time as the kubelet would, but probe more often to notice readiness sooner.
    while not await started.passes(probe, port):
        if loop.time() > give_up_at:
            problem = f"sidecar {container['name']} did not pass its startup probe within {limit_s} seconds"
            raise HandlerFailed(f"{problem}; check its log, or raise failureThreshold")
        await asyncio.sleep(0.25)
