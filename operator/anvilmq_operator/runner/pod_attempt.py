"""Runs one attempt of a pod handler as a Kubernetes Job. Trouble in the cluster delays it rather
than failing it.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from anvilmq import Anvil, errors
from anvilmq.context import Job
from anvilmq.outcomes import HandlerFailed, HandlerRemoved
from anvilmq_handlers.output import with_detail
from anvilmq_operator import model
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.plan.pools import attempts
from anvilmq_operator.runner import cluster, pod_results, start_reports
from anvilmq_operator.runner.cleanup import Cleaner
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_operator.runner.failures import Failures
from anvilmq_operator.runner.pod_logs import PodLog
from anvilmq_operator.runner.quota_line import QuotaLine
from anvilmq_operator.runner.quota_wait import QuotaWait
from anvilmq_operator.runner.start_reports import StartReports
from anvilmq_operator.runner.stopping import Stopping
from anvilmq_operator.runner.time_limits import TimeLimit, give_up_after, time_limit
from anvilmq_operator.runner.waiter import Waiter
from anvilmq_operator.runner.watches import JobView, Watches
from anvilmq_operator.runner.workspaces import NotReady, StepWorkspace
from anvilmq_pods import attempt as render
from anvilmq_pods import delivery, lineage, parts, pod_status, predecessors
from anvilmq_pods.deadline import Deadline, pod_ran_out_of_time
from anvilmq_pods.handlers import Handler
from anvilmq_pods.notes import Notes
from anvilmq_proto.v1 import types_pb2

RECHECK_S: Final = 30.0
"""A running pod's problem is reported this often, in case the broker has missed it."""
_LOG_DRAIN_S: Final = 30.0
_DEADLINE_MARGIN_S: Final = 2 * _LOG_DRAIN_S


class _Disrupted(Exception):
    """The pod was evicted, preempted or deleted, and has terminated or been given up."""


class PodAttempt:
    """Creates or adopts the attempt's Job, follows it until it finishes, and replaces it if its pod
    is disrupted.

    A Job is the Kubernetes object, and `live` is its state in the API server. A job is the broker's
    unit of work, and `stored` is its state in the broker. A pod is disrupted if it is evicted,
    preempted or deleted.

    `_waiter.request` repeats a call until the API server or the broker responds.
    `_notes.report_blocked` shows users why the job is making no progress, and `_notes.cause` is
    that message.

    Attributes:
        succeeded_job: The name of the Job, once its pod has succeeded.
    """

    def __init__(
        self,
        kubernetes: Cluster,
        watches: Watches,
        cleaner: Cleaner,
        failures: Failures,
        line: QuotaLine,
        app: Anvil,
        handler: Handler,
        job: Job,
    ) -> None:
        self.succeeded_job = ""
        self._cluster = kubernetes
        self._clock = kubernetes.clock
        self._watches = watches
        self._cleaner = cleaner
        self._failures = failures
        self._app = app
        self._handler = handler
        self._job = job
        self._lineage: lineage.Lineage = ()
        notes = Notes(job)
        waiter = Waiter(kubernetes, job.queue, notes)
        self._notes = notes
        self._waiter = waiter
        self._workspace = StepWorkspace(kubernetes, app, notes, job.flow_id or "")
        self._deadline = Deadline(handler.active_deadline_seconds, job, notes, self._clock.wall_ms)
        self._quota = QuotaWait(line, handler.pod or {}, self._deadline)
        self._start_reports = StartReports(
            kubernetes, self._workspace, notes, waiter, self._quota, handler
        )
        self._stopping = Stopping(kubernetes, watches, cleaner, app, handler, job, notes, waiter)
        self._store_labels: dict[str, str] = {}
        self._log: PodLog | None = None
        self._log_tasks: list[asyncio.Task[None]] = []
        self._unstopped_job: str | None = None
        """The attempt's Job, for as long as it may have a running pod or start one."""

    async def run(self, payload: bytes) -> object:
        """Run the attempt, wait for its pods to stop, and return the pod's result. Raises
        HandlerFailed.
        """
        try:
            stored = await self._read_job()
            self._quota.order = (stored.created_at_ms, stored.job_id)
            await self._forget_lost_job(stored)
            result = await self._run_until_deadline(stored, payload)
        except errors.PermissionDenied as error:
            raise HandlerFailed(
                f"{error}; give the pool's token the read and work scopes"
            ) from None
        except HandlerFailed as error:
            await self._end(error)
            await self._check_template_exists(error)
            raise
        await self._end(None)
        return result

    async def stop(self) -> None:
        """Delete a cancelled attempt's Job, and wait until its pod terminates or counts as lost."""
        # A cached read from before the cancellation could miss the Job.
        self._waiter.require_fresh_reads()
        await self._stopping.wait_for((predecessors.of_job(self._job.id),))

    async def close(self) -> None:
        """Stop reporting on the attempt."""
        self._notes.clear_blocked()
        for task in self._log_tasks:
            task.cancel()
        await asyncio.gather(*self._log_tasks, return_exceptions=True)

    async def _read_job(self) -> types_pb2.Job:
        """Read the job from the broker and return it. Also set `_store_labels` and `_lineage`.

        The store labels hold the ID of the broker's database, and each Job has them. The lineage is
        the path from the flow's root down to this job. Attempts that start together share the reads
        for both.
        """
        job = self._job
        waiter = self._waiter
        self._store_labels = await waiter.shared_read("store", self._cleaner.store_labels)
        if flow_id := job.flow_id:
            self._lineage = await waiter.request(
                lambda: lineage.fetch(
                    self._app, self._cluster.shared.read, flow_id, job.id, waiter.since
                )
            )
        if self._lineage:
            return self._lineage[-1].root.job
        # This read also fails the attempt early if the token lacks the read scope. The runner needs
        # that scope to find out which pods to clean up.
        return await waiter.request(lambda: self._cleaner.fetch(job.id))

    async def _forget_lost_job(self, stored: types_pb2.Job) -> None:
        """Let a Job that a restore or a rebuild has lost be created again, with a new deadline."""
        progress = self._notes.progress
        name = progress.kubernetes_job
        if not name:
            return
        if progress.installation:
            is_from_before = progress.installation != self._installation()
        else:
            # Progress that was stored before version 0.9 has no installation.
            info = await self._waiter.shared_read("info", self._cleaner.server_info)
            is_from_before = stored.created_at_ms < info.restore_origin.restored_at_ms
        attempt = self._attempt_id(stored)
        is_of_attempt = attempt.has_job_name(self._handler.name, name)
        if is_from_before and is_of_attempt and not await self._jobs_of(attempt):
            progress.kubernetes_job = ""
            progress.started_at_ms = 0
            self._notes.warn(
                f"Job {name} is missing after a restore or a rebuild, "
                "and will be created again without using an attempt"
            )

    def _installation(self) -> str:
        """Return a value that changes if the database is restored or the namespace is rebuilt."""
        return parts.fingerprint([self._store_labels, self._cluster.pool.uid])

    def _attempt_id(self, stored: types_pb2.Job) -> render.AttemptId:
        return render.AttemptId(self._job.id, self._job.attempt, stored.starts_before_retry)

    async def _end(self, error: HandlerFailed | None) -> None:
        """Wait a limited time for the attempt's pods to stop, if any may still be running.

        If the attempt has failed with `error`, stop the pods first.
        """
        if self._unstopped_job is not None:
            # The background clean-up skips a followed Job, so it is not deleted during the wait.
            with self._cluster.following(self._unstopped_job):
                await self._stopping.end(self._unstopped_job, error)

    async def _check_template_exists(self, error: HandlerFailed) -> None:
        """Raise HandlerRemoved in place of `error` if the step's FlowTemplate has been deleted or
        recreated.

        Deleting a template also deletes its Jobs, which fails their attempts. After an ordinary
        failure of an optional step, the flow would continue. HandlerRemoved fails the flow even
        then.
        """
        owner = self._handler.owner
        is_step = owner is not None and owner.kind == model.FLOW_TEMPLATE
        if (
            owner
            and is_step
            and await self._waiter.request(lambda: self._cluster.live_owner(owner)) != owner
        ):
            raise HandlerRemoved(
                f"FlowTemplate {owner.name} was deleted: {error.reason}", permanent=True
            ) from None

    async def _run_until_deadline(self, stored: types_pb2.Job, payload: bytes) -> object:
        """Run the attempt within the handler's activeDeadlineSeconds, a limit that spans the job's
        attempts.

        A retryable failure is made permanent if the next attempt could not start before that
        deadline.
        """
        try:
            async with time_limit(self._clock) as limit:
                self._deadline.resume(stored)  # An earlier attempt may have started the deadline.
                self._apply_deadline(limit)
                return await self._run_jobs(stored, payload, limit)
        except TimeoutError:
            if self._deadline.at_s is None:
                raise  # No deadline is running, so the timeout has another cause.
            raise self._deadline.exceeded(self._notes.cause) from None
        except HandlerFailed as error:
            if not self._deadline.can_prevent_retry(error):
                raise
            # The backoff decides whether a retry would start in time, and only the full view
            # includes it.
            full = await self._waiter.request(
                lambda: self._cleaner.fetch(self._job.id, types_pb2.JOB_VIEW_FULL)
            )
            raise self._deadline.final_error(error, full.policy.backoff) from None

    def _apply_deadline(self, limit: TimeLimit) -> None:
        """Make `limit` interrupt the attempt shortly after its deadline. Do nothing if no deadline
        is running yet.
        """
        if self._deadline.at_s is not None:
            # The pod may have finished in time while the runner was down. The margin leaves time to
            # collect its result, even if the deadline has already passed.
            limit.expire_in(max(self._deadline.at_s - self._now_s(), 0) + _DEADLINE_MARGIN_S)

    async def _run_jobs(self, stored: types_pb2.Job, payload: bytes, limit: TimeLimit) -> object:
        """Create or adopt a Job and return its result. After each disruption, start again with a
        new Job.

        The Jobs of an attempt are numbered by `replacement`, which is 0 for the first. A Job is
        adopted if an earlier runner created it for the same attempt. `limit` is set to the job's
        deadline once a Job exists.
        """
        attempt = self._attempt_id(stored)
        adopted_number = await self._find_adoptable(attempt)
        replacement = adopted_number or 0
        while True:
            name = attempt.job_name(self._handler.name, replacement)
            try:
                # The background clean-up skips a followed Job. The view collects its watch events.
                with self._cluster.following(name), self._watches.view(name) as view:
                    # The job's progress, which the broker stores, names the last Job that had a
                    # pod. If someone has deleted that Job, it must not be created again.
                    was_created = (
                        replacement == adopted_number or name == self._notes.progress.kubernetes_job
                    )
                    if not was_created:
                        is_first_pod = self._job.starts == 1 and not replacement
                        await self._stopping.wait_for_predecessors(
                            self._lineage, is_first_pod=is_first_pod
                        )
                        view.start(await self._create(attempt, replacement, payload, stored))
                    else:
                        # The view has missed the Job's earlier events, so force a fresh read.
                        view.invalidate()
                    self._unstopped_job = name
                    self._deadline.start()
                    self._apply_deadline(limit)
                    if replacement:
                        await self._delete_disrupted(attempt, name)
                    return await self._follow(name, view)
            except _Disrupted as disrupted:
                self._unstopped_job = None
                if replacement >= self._handler.max_disruptions:
                    raise HandlerFailed(f"{disrupted} before it finished") from None
                self._notes.warn(f"{disrupted}, and will be replaced without using an attempt")
                replacement += 1
                self._waiter.require_fresh_reads()
            finally:
                self._quota.leave()

    async def _find_adoptable(self, attempt: render.AttemptId) -> int | None:
        """Return the replacement number of the attempt's latest Job. Its payload and template may
        be outdated.
        """
        if self._job.starts == 1:
            return None
        numbers = [
            item["labels"].get(render.REPLACEMENT, "0") for item in await self._jobs_of(attempt)
        ]
        return max((int(number) for number in numbers if number.isdecimal()), default=None)

    async def _jobs_of(self, attempt: render.AttemptId) -> Sequence[Live]:
        """Return the metadata of an attempt's Jobs: the first one and its replacements."""
        selectors = [f"{label}={value}" for label, value in attempt.labels.items()]
        return await self._waiter.request(lambda: self._cluster.jobs(*selectors))

    async def _delete_disrupted(self, attempt: render.AttemptId, successor: str) -> None:
        """Delete the attempt's earlier Jobs, whose pods were disrupted, and keep only the Job named
        `successor`.

        Deleting them does not lose the count of disruptions, because `successor` records the count
        in a label.
        """
        for metadata in await self._jobs_of(attempt):
            if metadata["name"] != successor:
                # A deletion in the foreground would wait for a pod on a lost node.
                await self._waiter.unless_refused(
                    partial(self._cluster.delete_job, metadata, "Background")
                )

    async def _refresh_owner(self) -> bool:
        """Update the UID of the handler's owner. If the owner is missing, report the job as blocked
        and return False.

        The owner is the JobScheduler or FlowTemplate that defines the handler, if any, and it owns
        the Job too. Kubernetes would delete a Job whose owner's UID is gone, and restoring a
        resource changes its UID.
        """
        if (owner := self._handler.owner) is None:
            return True
        if (live := await self._cluster.live_owner(owner, self._waiter.since)) is None:
            remedy = "check that it is Ready and that the operator is running"
            self._notes.report_blocked(
                "OwnerMissing", f"{owner.kind} {owner.name} was deleted or recreated; {remedy}"
            )
            return False
        self._handler = replace(self._handler, owner=live)
        return True

    async def _create(
        self, attempt: render.AttemptId, replacement: int, payload: bytes, stored: types_pb2.Job
    ) -> Live | None:
        """Create the Job and return it, or return None if it already exists.

        A temporary obstacle, such as a quota or an outage, is reported, and the request is
        repeated. Raises HandlerFailed if the Job is invalid, the start timeout passes, or the job
        expires before its first pod. `replacement` is the number of disrupted Jobs that the attempt
        has had.
        """
        self._start_reports.reset()
        was_retried_manually = stored.starts_before_retry != 0
        is_first_pod = stored.attempt == 1 and replacement == 0 and not was_retried_manually
        while True:
            try:
                async with self._waiter.turn():  # Limits the queue's concurrent requests.
                    # If the Job's owner is missing, this reports that, and the loop tries again.
                    if await self._refresh_owner():
                        job = self._render(attempt, replacement, payload)
                        if self._handler.workspace is not None:
                            await self._workspace.attach(
                                job,
                                self._handler,
                                self._lineage,
                                self._waiter.since,
                                is_replacement=replacement > 0,
                            )
                        self._quota.hold_behind_others(job)
                        created = await self._cluster.create_job(job)
                        self._notes.clear_blocked()
                        return created
            except NotReady as error:
                self._notes.report_blocked("WorkspaceNotReady", str(error))
            except KubeError as error:
                # The Job was created by a previous runner, or by an earlier request whose response
                # was lost.
                if error.reason == "AlreadyExists":
                    return None
                if error.is_invalid and not error.is_denied:
                    raise HandlerFailed(
                        f"Kubernetes rejected the request: {error.message}"
                    ) from None
                if error.is_denied:
                    remedy = await self._workspace.quota_remedy(error)
                    self._notes.report_blocked(
                        "JobRefused", pods.without_subject(error.message) + remedy
                    )
                else:
                    self._notes.report_blocked(
                        "KubernetesUnavailable", f"waiting for the Kubernetes API: {error}"
                    )
            self._start_reports.check_timeout(self._notes.cause)
            # The delay grows with the wait, up to a limit.
            delay_s = max(self._start_reports.waited_s() / 4, cluster.RETRY_S)
            await self._waiter.pause(min(delay_s, start_reports.RECHECK_S * 2))
            can_expire = is_first_pod and stored.expires_at_ms > 0
            if can_expire and stored.expires_at_ms <= self._clock.wall_ms():
                raise HandlerFailed(
                    with_detail("the job expired before it could start", self._notes.cause),
                    permanent=True,
                )

    def _render(self, attempt: render.AttemptId, replacement: int, payload: bytes) -> Live:
        """Build the attempt's Job. `replacement` is the number of disrupted Jobs before it."""
        return delivery.render(
            self._cluster.pool,
            self._handler,
            self._job,
            payload,
            attempt_id=attempt,
            nodes=self._lineage,
            notes=self._notes,
            timeout_s=self._deadline.pod_timeout_s(),
            store_labels=self._store_labels,
            replacement=replacement,
        )

    async def _follow(self, name: str, view: JobView) -> object:
        """Watch a Job until it has an outcome, and return its pod's result.

        Meanwhile, report why the pod is slow to start or to finish. Raises HandlerFailed if the
        attempt fails, and _Disrupted if the pod must be replaced. The order of precedence is the
        success of an undisrupted pod, then a pod's own failure, then a disruption.
        """
        disruption = ""  # Describes the first disruption, once there has been one.
        disrupted_pods = set[str]()
        had_stopped = False  # Whether the previous read found no running pod after a disruption.
        while True:
            is_start_overdue = self._start_reports.is_overdue()
            # The watch can lag, so use fresh data when the pod may be replaced or timed out.
            is_late = self._quota.deadline_s() is not None and self._deadline.has_passed()
            bypass_watch = bool(disruption) or is_start_overdue or is_late
            live, job_pods = await self._observe(name, view, bypass_watch=bypass_watch)
            # If the pod has failed, this also records the failure in an annotation of `live`.
            live = await self._check_job(name, live, job_pods)
            self._quota.observe(live, job_pods)
            if view.early_success or attempts.recorded_success(live):
                return await self._succeed_despite_deletion(live, job_pods, view.early_success)
            if not disruption:
                disruption = attempts.disruption(live, job_pods)
                is_complete = attempts.is_complete(live)
                if not disruption and not job_pods and is_complete:
                    # Kubernetes can count an interrupted pod that exits with 0 as a success.
                    disruption = view.disruption
                if disruption and (is_complete or attempts.finished_condition(live) is None):
                    # A new Job will replace this one, so keep this one from starting another pod.
                    # It could otherwise do so when it is resumed after a suspension, for example.
                    # The annotation keeps the next runner from accepting a complete Job.
                    await self._stopping.halt(name, {render.DISRUPTION: disruption})
            disrupted_pods.update(pod["metadata"]["name"] for pod in job_pods if _is_disrupted(pod))
            # Kubernetes may already have replaced a disrupted pod, and then the new pod's success
            # counts.
            intact = [pod for pod in job_pods if pod["metadata"]["name"] not in disrupted_pods]
            if any(attempts.has_succeeded(live, pod, self._clock.wall_ms()) for pod in intact):
                return await self._succeed(live, job_pods, candidates=intact)
            is_job_finished = attempts.finished_condition(live) is not None
            if disruption and not attempts.recorded_failure(live):
                has_stopped = not self._stopping.must_wait_for(job_pods)
                if has_stopped and had_stopped:
                    raise _Disrupted(disruption)
                had_stopped = has_stopped
                await self._wait_for_disrupted(view, job_pods, has_stopped=has_stopped)
            elif attempts.is_complete(live):
                # Kubernetes has recorded the success, so it counts even if the pod is now gone.
                return await self._succeed(live, job_pods, candidates=job_pods)
            elif is_job_finished or attempts.should_report_failure(live, job_pods):
                raise await self._failure(live, job_pods)
            elif is_late:
                raise pod_ran_out_of_time(self._notes.cause)
            elif self._start_reports.is_waiting(job_pods):
                await self._start_reports.report(live, job_pods, view, is_overdue=is_start_overdue)
                await self._wait_for_change(view, self._start_reports.recheck_s(RECHECK_S))
            else:
                newest_pod = job_pods[-1]
                self._check_running(live, newest_pod)
                await self._wait_for_change(view, RECHECK_S)

    async def _wait_for_change(self, view: JobView, seconds: float) -> None:
        """Pause until the Job changes, for at most this long, or until the runner must stop it."""
        if (deadline_s := self._quota.deadline_s()) is not None:
            seconds = min(seconds, max(deadline_s - self._now_s(), 0))
        await self._waiter.pause(seconds, view.changed)

    async def _check_job(self, name: str, live: Live | None, job_pods: Sequence[Live]) -> Live:
        """Raise HandlerFailed if the Job was deleted, ran out of time, or records that a runner
        failed the attempt.

        Otherwise, label the Job with the ID of the broker's database, keep copying its log, and
        return it. A pod's failure is saved in the background as an annotation on the Job. The
        returned Job includes that annotation even if the save is still pending.
        """
        if live is not None:
            is_job_finished = attempts.finished_condition(live) is not None
            if is_job_finished and all(map(pod_status.is_finished, job_pods)):
                self._unstopped_job = None  # No pod is left to wait for when the attempt ends.
            recorded_error = attempts.recorded_runner_failure(live)
            if recorded_error is not None:
                raise recorded_error
        if live is None or pods.is_deleting(live):
            # If a JobScheduler or FlowTemplate owns the Job, deleting the Job means "stop", as it
            # does for a CronJob. The failure is then permanent, so that no retry follows.
            is_final = self._handler.owner is not None
            raise HandlerFailed(f"Job {name} was deleted before it finished", permanent=is_final)
        has_store_labels = self._store_labels.items() <= live["metadata"]["labels"].items()
        if not has_store_labels:
            # The Job predates an upgrade or a restore, so its database ID is missing or outdated.
            # Update it, because the clean-up avoids stopping the Jobs of another database.
            await self._waiter.unless_refused(
                lambda: self._cluster.patch_job(name, self._store_labels)
            )
        self._copy_log(name, job_pods)
        if job_pods and not attempts.recorded_failure(live):
            self._failures.note(job_pods[-1])
        if attempts.exceeded_deadline(live):
            raise pod_ran_out_of_time(self._notes.cause)
        return self._failures.include_in(live)

    async def _wait_for_disrupted(
        self, view: JobView, job_pods: Sequence[Live], *, has_stopped: bool
    ) -> None:
        """Pause before the next read of a disrupted Job, and finish the log of a stopped pod."""
        if not has_stopped:
            await self._waiter.pause(start_reports.RECHECK_S, view.changed)
            return
        # A pod that is still unfinished is on a lost node, so no more of its log will arrive.
        is_lost = bool(job_pods) and not pod_status.is_finished(job_pods[-1])
        await self._drain_log(0 if is_lost else _LOG_DRAIN_S)
        # The Job controller may start a second pod before it sees the halt, and the watch may not
        # have delivered a deleted pod's failure yet. Either outcome must count.
        await self._waiter.pause(cluster.RETRY_S)

    async def _observe(
        self, name: str, view: JobView, *, bypass_watch: bool
    ) -> tuple[Live | None, Sequence[Live]]:
        """Return the Job, or None if it is gone, and its pods, oldest first.

        The watches can lag, so their view is trusted only while the Job is starting or running. If
        it shows that the Job's only pod has succeeded, just that pod is read to confirm it. In any
        other case, or if `bypass_watch` is set, the Job and its pods are read from the API server.
        """
        view.changed.clear()
        live = view.job
        job_pods = view.pods
        if live is not None and not bypass_watch and not view.is_doubtful:
            if attempts.is_under_way(live, job_pods):
                return live, job_pods
            has_one_pod = len(job_pods) == 1
            is_job_deleting = pods.is_deleting(live)
            if (
                has_one_pod
                and not is_job_deleting
                and attempts.has_succeeded(live, job_pods[0], self._clock.wall_ms())
            ):
                # Reading that one pod confirms a success, and is cheaper than reading the Job and
                # listing its pods.
                pod = await self._waiter.request(
                    partial(self._cluster.find_pod, job_pods[0]["metadata"]["name"])
                )
                if pod is not None and attempts.has_succeeded(live, pod, self._clock.wall_ms()):
                    return live, [pod]
        live = await self._waiter.request(lambda: self._cluster.find_job(name))
        listed = (
            await self._waiter.request(lambda: self._cluster.pods(f"{render.JOB_NAME}={name}"))
            if live
            else []
        )
        view.replace(live, listed)
        return live, listed

    def _copy_log(self, name: str, job_pods: Sequence[Live]) -> None:
        """Keep a background task copying the log of the Job's newest pod to the job's log.

        A new pod gets a new task. Each call passes the pod's latest state to its task, and None
        tells a task that its pod has been deleted or replaced.
        """
        if not job_pods:
            if self._log is not None:
                self._log.update(None)
            return
        newest_pod = job_pods[-1]
        if self._log is None or self._log.name != newest_pod["metadata"]["name"]:
            if self._log is not None:
                self._log.update(None)
            self._notes.progress.kubernetes_job = name
            self._notes.progress.installation = self._installation()
            self._log = PodLog(self._cluster, self._job, self._notes, newest_pod)
            self._log_tasks.append(asyncio.create_task(self._log.copy()))
        self._log.update(newest_pod)

    async def _drain_log(self, timeout_s: float) -> None:
        """Give the tasks that copy the pods' logs this long to finish, and then cancel them."""
        if self._log_tasks:
            async with give_up_after(self._clock, timeout_s):
                await asyncio.wait(self._log_tasks)
        for task in self._log_tasks:
            task.cancel()

    def _check_running(self, live: Live, pod: Live) -> None:
        """Reset the start timer of a running pod, and report or clear a problem that may keep it
        from succeeding.
        """
        self._start_reports.reset()
        first_container = pod_status.main_containers(live["spec"]["template"])[0]
        if problem := attempts.running_problem(pod, first_container):
            self._notes.report_blocked(*problem)
        else:
            self._notes.clear_blocked()

    async def _succeed(
        self, live: Live, job_pods: Sequence[Live], candidates: Sequence[Live]
    ) -> object:
        """Record the Job's success, and return the result of the pod among `candidates` that has
        succeeded.

        `candidates` is the subset of `job_pods` that may supply the result. The caller can leave
        out disrupted pods, which may exit with 0 without having finished their work.
        """
        succeeded = next((pod for pod in candidates if pods.phase(pod) == "Succeeded"), None)
        if succeeded is not None and attempts.has_storage_limit(succeeded):
            await self._check_storage_eviction(succeeded)
        self.succeeded_job = live["metadata"]["name"]
        if live["spec"].get("suspend") and not attempts.is_complete(live):
            # Kubernetes can overlook a success just as it suspends a Job. It would then run the pod
            # again when the Job is resumed.
            await self._stopping.halt(self.succeeded_job, {})
        return await self._collect_result(live, job_pods, succeeded)

    async def _check_storage_eviction(self, pod: Live) -> None:
        """Raise HandlerFailed if a pod that has succeeded was evicted for its storage limit.

        If such a pod exits with 0 on SIGTERM, only an Event shows the eviction.
        """
        evictions = await self._waiter.request(partial(self._cluster.evictions, pod))
        if evictions:
            await self._drain_log(_LOG_DRAIN_S)
            summary = f"pod {pod['metadata']['name']} failed: Evicted"
            raise HandlerFailed(with_detail(summary, evictions[0].get("message", "")))

    async def _succeed_despite_deletion(
        self, live: Live, job_pods: Sequence[Live], succeeded: Live | None
    ) -> object:
        """Return the result of a pod that was deleted just after its success.

        `succeeded` is None if only an earlier runner saw that pod succeed.
        """
        if succeeded is None:
            name = attempts.recorded_success(live)
            succeeded = next((pod for pod in job_pods if pod["metadata"]["name"] == name), None)
        else:
            # The pod can take its whole grace period to stop, and this runner may not last as long.
            record = {render.SUCCESS: succeeded["metadata"]["name"]}
            await self._stopping.halt(live["metadata"]["name"], record)
        return await self._collect_result(live, job_pods, succeeded)

    async def _collect_result(
        self, live: Live, job_pods: Sequence[Live], succeeded: Live | None
    ) -> object:
        """Return the result of the pod that has succeeded, which is None if it is gone, and finish
        copying its log.
        """
        self._notes.clear_blocked()
        if all(map(pod_status.is_finished, job_pods)):
            self._unstopped_job = None  # No pod is left to wait for.
        # Read the result first, because the pod could be deleted while the rest of its log is
        # copied.
        result = await pod_results.read(
            self._cluster,
            self._job,
            self._notes,
            live,
            succeeded,
            self._log,
            max_wait_s=self._log_max_wait_s(),
        )
        await self._drain_log(_LOG_DRAIN_S)
        return result

    async def _failure(self, live: Live, job_pods: Sequence[Live]) -> HandlerFailed:
        """Return the error for a failed Job, with the last line of its pod's log."""
        self._notes.clear_blocked()
        # The log of a running pod has no end to wait for.
        have_pods_finished = all(map(pod_status.is_finished, job_pods))
        await self._drain_log(_LOG_DRAIN_S if have_pods_finished else 0)
        failure = attempts.recorded_failure(live) or pod_status.failure(job_pods)
        last_line = self._log.writer.last_line if self._log else ""
        return failure.as_error(self._handler, self._notes, last_line)

    def _log_max_wait_s(self) -> float:
        """Return how long to wait for the log API when reading a pod's result from its log.

        The wait ends before the handler's deadline and the attempt's timeout, so that an outage
        does not fail an attempt whose pod has succeeded.
        """
        timeout_at_s = self._job.deadline.timestamp() if self._job.deadline else None
        deadlines_s = (self._deadline.at_s, timeout_at_s)
        final_tries_s = pod_results.LOG_TRIES * cluster.RETRY_S  # These tries follow the wait.
        margin_s = _DEADLINE_MARGIN_S + final_tries_s
        times_left_s = [end_s - self._now_s() - margin_s for end_s in deadlines_s if end_s]
        return min([pod_results.LOG_OUTAGE_S, *times_left_s])

    def _now_s(self) -> float:
        """Return the Unix time in seconds."""
        return self._clock.wall_ms() / 1_000


def _is_disrupted(pod: Live) -> bool:
    """Return whether a pod's own status shows a disruption, whatever its Job has recorded."""
    return bool(attempts.disruption(job={}, job_pods=[pod]))
