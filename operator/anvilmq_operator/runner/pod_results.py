"""Reads the result of a successful pod. One that may be damaged is reported as unavailable."""

from collections.abc import Mapping
from typing import Final

import aiohttp

from anvilmq.context import Job
from anvilmq_common.jobs import MAX_RESULT_BYTES
from anvilmq_handlers import output
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.runner import cluster
from anvilmq_operator.runner.cluster import Cluster
from anvilmq_operator.runner.pod_logs import LINE, PodLog
from anvilmq_pods import pod_status, results
from anvilmq_pods.attempt import RESULT_FROM
from anvilmq_pods.notes import Notes

LOG_TRIES: Final = 30
LOG_OUTAGE_S: Final = 3_600.0
"""How long to keep trying while the API server or the kubelet is unavailable."""
_TAIL: Final = {"tailLines": str(results.TAIL_LINES)}
_RUN_AGAIN: Final = "retry the job or its step to run the pod again"


async def read(
    kubernetes: Cluster,
    job: Job,
    notes: Notes,
    live: Live,
    pod: Live | None,
    log: PodLog | None,
    *,
    max_wait_s: float,
) -> object:
    """Return the result of a Job that has succeeded, from its pod's termination message or the last
    line of its log.

    `pod` is None if it is gone. A result that cannot be read is returned as a marker of an
    unavailable result. `max_wait_s` limits the wait for an outage of the log API.
    """
    # The result comes from the first container. Take its name from the Job's template, because an
    # admission webhook may have inserted another container first in the pod.
    container = pod_status.main_containers(live["spec"]["template"])[0]
    source = live["metadata"]["labels"].get(RESULT_FROM)
    try:
        if pod is None:
            raise results.Unusable(
                f"the pod of Job {live['metadata']['name']} was deleted before it was read; {_RUN_AGAIN}"
            )
        results.warn_of_killed_processes(pod, notes)
        if source not in results.FROM_LOG:
            return results.from_message(job, pod, container, source)
        # A match with the copied log saves a second read.
        copied_lines = log.last_lines if log else {}
        name = pod["metadata"]["name"]
        line, longest_length = await _last_line(
            kubernetes, notes, name, container, copied_lines, max_wait_s
        )
        # The container runtime splits a long line into pieces, so `line` may be only the end of the
        # result. An earlier line as long as a full piece reveals that, so pass `longest_length`.
        return results.from_last_line(notes, pod, line, longest_length, source)
    except results.Unusable as error:
        return output.unavailable(job, str(error))


async def _last_line(
    kubernetes: Cluster,
    notes: Notes,
    pod: str,
    container: str,
    copied: Mapping[str, bytes],
    max_wait_s: float,
) -> tuple[bytes, int]:
    """Return the container's last line, and the length of the longest line that was read before it.

    `copied` has the last line of each container as it was copied to the job's log. Raises
    results.Unusable if the pod is gone, its log is empty, or LOG_TRIES reads have failed. Reads
    that fail because of an outage are counted only once `max_wait_s` has passed.
    """
    query = {"container": container, "timestamps": "true"}
    tries = 0
    give_up_at = kubernetes.now() + max_wait_s
    while True:
        is_outage = False
        try:
            scan = await _scan_tail(kubernetes, pod, query, copied)
            count, last, longest = scan
            # A truncated response looks like a complete one, so accept the last line only if two
            # reads agree. The earlier read that copied the log to the broker counts as one.
            matches_copy = bool(last) and last == copied.get(container)
            if not matches_copy and scan != await _scan_tail(kubernetes, pod, query, {}):
                problem = "two reads of it differ"
            elif not count:
                raise results.empty_log(pod)
            elif match := LINE.fullmatch(last):
                notes.clear_blocked()
                _timestamp, text = match.groups()
                return text.removesuffix(b"\r"), longest
            else:
                # The kubelet reports its own errors as lines without a timestamp.
                problem = results.quote(last)
        except aiohttp.ClientResponseError as error:
            if error.status == 404:
                raise results.Unusable(
                    f"pod {pod} was deleted before its log was read; {_RUN_AGAIN}"
                ) from None
            problem = f"{error.status} {error.message}"
            is_outage = error.status != 400  # Waiting does not fix a Bad Request.
        except (aiohttp.ClientError, TimeoutError) as error:
            problem = str(error) or type(error).__name__
            is_outage = True
        is_tolerated = is_outage and kubernetes.now() < give_up_at
        if not is_tolerated:
            tries += 1
        if tries >= LOG_TRIES:
            raise results.Unusable(f"the log of pod {pod} cannot be read ({problem}); {_RUN_AGAIN}")
        notes.report_blocked(
            "KubernetesUnavailable", f"waiting for the log of pod {pod}: {problem}"
        )
        await kubernetes.clock.sleep(cluster.RETRY_S)


async def _scan_tail(
    kubernetes: Cluster, pod: str, query: dict[str, str], copied: Mapping[str, bytes]
) -> tuple[int, bytes, int]:
    count, last, longest = await _scan(kubernetes, pod, query | _TAIL)
    if count == 1 and last != copied.get(query["container"]):
        # tailLines counts pieces, so it may have omitted the start of this line.
        _, last, _ = await _scan(kubernetes, pod, query)
    return count, last, longest


async def _scan(kubernetes: Cluster, pod: str, query: Mapping[str, str]) -> tuple[int, bytes, int]:
    """Return the number of lines, the last line, and the length of the longest line before it."""
    # Cuts longer lines. The margin covers the timestamp.
    splitter = output.LineSplitter(MAX_RESULT_BYTES + 100)
    count = 0
    last = b""
    longest = 0
    async with kubernetes.read_log(pod, query) as content:
        is_open = True
        while is_open:
            chunk = await content.readany()
            is_open = bool(chunk)
            lines = splitter.feed(chunk) if is_open else splitter.finish()
            for line in lines:
                count += 1
                longest = max(longest, len(last))
                last = line
    return count, last, longest
