-- name: rewind_ready_times
-- After the clock is set back, keep a queue's waiting jobs claimable.
-- params: queue_id small, was_ms int, now_ms int
UPDATE jobs SET ready_at = :now_ms, run_at = CASE WHEN run_at < :now_ms THEN run_at ELSE :now_ms END
WHERE queue_id = :queue_id AND ready_at IS NOT NULL AND ready_at > :now_ms
AND ready_at <= :was_ms AND state = WAITING;

-- name: rewind_waiting_jobs
-- After the clock is set back, keep the waiting jobs due, including those at the front or outside the ready queue.
-- params: queue_id small, now_ms int
UPDATE jobs SET run_at = :now_ms WHERE queue_id = :queue_id AND state = WAITING AND run_at > :now_ms;

-- name: rewind_delays
-- After the clock is set back, shift delays that began at a time that is now in the future. Without `delayed_at`, the
-- due time has not changed since the job was added, so a job that has started was already due.
-- params: queue_id small, state small, back_ms int, now_ms int
UPDATE jobs SET run_at = run_at - :back_ms, ready_at = ready_at - :back_ms, delayed_at = delayed_at - :back_ms
WHERE queue_id = :queue_id AND state = :state AND run_at > :now_ms AND run_at <> NO_DEADLINE AND CASE
    WHEN delayed_at IS NOT NULL THEN delayed_at > :now_ms
    WHEN starts > 0 THEN true
    ELSE traits & (FLAG_DATED | FLAG_RELATIVE_DELAY) <> FLAG_DATED AND created_ms > :now_ms
END;

-- name: rewind_expiries
-- After the clock is set back, shift relative expiry times that began in what is now the future.
-- params: back_ms int, now_ms int
UPDATE jobs SET expires_at = expires_at - :back_ms, expiry_started_at = expiry_started_at - :back_ms
WHERE expires_at IS NOT NULL AND starts = 0 AND state IN (WAITING, DELAYED, WAITING_CHILDREN) AND expires_at > :now_ms
AND traits & (FLAG_DATED | FLAG_RELATIVE_EXPIRY) <> FLAG_DATED AND (
    expiry_started_at > :now_ms OR created_ms > :now_ms OR started_at > :now_ms OR EXISTS (
        SELECT 1 FROM edges AS e CROSS JOIN jobs AS c ON c.id = e.child_id
        WHERE e.parent_id = jobs.id AND c.finished_at > :now_ms
    )
);

-- name: rewind_receipts
-- After the clock is set back, shift receipt lifetimes that began in what is now the future.
-- params: back_ms int, now_ms int
UPDATE receipts SET expires_at = expires_at - :back_ms
WHERE expires_at > :now_ms AND (
    created_ms > :now_ms OR (SELECT finished_at FROM jobs WHERE jobs.id = receipts.job_id) > :now_ms
);

-- name: rewind_finish_times
-- After the clock is set back, shift future finish times, so that those jobs are not retained for too long.
-- params: queue_id small, state small, back_ms int, now_ms int
UPDATE jobs SET finished_at = finished_at - :back_ms, prune_at = prune_at - :back_ms
WHERE queue_id = :queue_id AND state = :state AND finished_at > :now_ms;
