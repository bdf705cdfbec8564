-- name: get_job
-- A job as decisions need it.
-- params: id int, created_ms int
SELECT JOB_COLUMNS
FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
WHERE j.id = :id AND j.created_ms = :created_ms;

-- name: get_body
-- What a full view adds.
-- params: job_id int
SELECT b.content_type, b.headers, b.labels, p.progress, b.data, r.content_type, r.data
FROM job_bodies AS b LEFT JOIN results AS r ON r.job_id = b.job_id LEFT JOIN job_progress AS p ON p.job_id = b.job_id
WHERE b.job_id = :job_id;

-- name: get_labels
-- What a basic view adds.
-- params: job_id int
SELECT labels FROM job_bodies WHERE job_id = :job_id;

-- name: list_attempts
-- Oldest first.
-- params: job_id int
SELECT number, start, worker_id, started_at, ended_at, outcome, error_type, error_message, error_stack, error_details
FROM attempts WHERE job_id = :job_id ORDER BY start;

-- name: list_log_lines
-- A page of a job's log.
-- params: job_id int, after int, page small
SELECT line, at_ms, level, attempt, text FROM job_logs WHERE job_id = :job_id AND line > :after ORDER BY line LIMIT :page;

-- name: due_in_class
-- How many of a class could be claimed now, counted up to a bound.
-- params: queue_id small, priority small, now_ms int, most small
SELECT count(*) FROM (
    SELECT 1 FROM jobs
    WHERE queue_id = :queue_id AND priority = :priority AND ready_at IS NOT NULL AND ready_at <= :now_ms LIMIT :most
);

-- name: due_before
-- The same of those before a place in the class.
-- params: queue_id small, priority small, ready_at int, ready_seq int, now_ms int, most small
SELECT count(*) FROM (
    SELECT 1 FROM jobs
    WHERE queue_id = :queue_id AND priority = :priority AND ready_at IS NOT NULL AND ready_at <= :now_ms
    AND (ready_at, ready_seq) < (:ready_at, :ready_seq)
    LIMIT :most
);

-- name: newest_jobs
-- A page of every queue, newest first, as far as filters look at a job.
-- params: before int, page small
SELECT LISTING_COLUMNS
FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
WHERE j.id < :before ORDER BY j.id DESC LIMIT :page;

-- name: oldest_jobs
-- The same, oldest first.
-- params: after int, page small
SELECT LISTING_COLUMNS
FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
WHERE j.id > :after ORDER BY j.id LIMIT :page;

-- name: newest_jobs_in_state
-- The same of one queue and state, newest first.
-- params: queue_id small, state small, before int, page small
SELECT LISTING_COLUMNS
FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
WHERE j.queue_id = :queue_id AND j.state = :state AND j.id < :before ORDER BY j.id DESC LIMIT :page;

-- name: oldest_jobs_in_state
-- The same, oldest first.
-- params: queue_id small, state small, after int, page small
SELECT LISTING_COLUMNS
FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
WHERE j.queue_id = :queue_id AND j.state = :state AND j.id > :after ORDER BY j.id LIMIT :page;

-- name: newest_jobs_of_flow
-- The same of one flow, newest first.
-- params: flow_id int, before int, page small
SELECT LISTING_COLUMNS
FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
WHERE j.flow_id = :flow_id AND j.flow_id IS NOT NULL AND j.id < :before ORDER BY j.id DESC LIMIT :page;

-- name: oldest_jobs_of_flow
-- The same, oldest first.
-- params: flow_id int, after int, page small
SELECT LISTING_COLUMNS
FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
WHERE j.flow_id = :flow_id AND j.flow_id IS NOT NULL AND j.id > :after ORDER BY j.id LIMIT :page;

-- name: active_jobs
-- At start: every attempt that was running.
SELECT
    j.id, j.created_ms, j.token, j.queue_id, j.worker_id, j.claim_id, j.lease_ms, j.timeout_at, j.started_at,
    j.cancel_requested, j.name, j.attempt, j.traits, j.pending, b.idempotency_key
FROM queues AS q CROSS JOIN jobs AS j CROSS JOIN job_bodies AS b
WHERE j.queue_id = q.id AND j.state = ACTIVE AND b.job_id = j.id ORDER BY q.id, j.id;

-- name: parked_jobs
-- At start, and after a step back of the clock: released jobs that wait out of the line.
SELECT id, created_ms, run_at FROM jobs WHERE state = DELAYED AND ready_at IS NULL AND group_id IS NULL ORDER BY run_at;

-- name: expiring_jobs
-- At start, and after a step back of the clock: jobs that must start by a time.
SELECT id, created_ms, expires_at FROM jobs
WHERE expires_at IS NOT NULL AND starts = 0 AND state IN (WAITING, DELAYED, WAITING_CHILDREN) ORDER BY expires_at;

-- name: pull_line_down
-- After the wall clock was set back far, class by class: what waits for a time that had passed is claimable now, and
-- has waited since now.
-- params: queue_id small, priority small, was_ms int, now_ms int
UPDATE jobs SET ready_at = :now_ms, run_at = CASE WHEN run_at < :now_ms THEN run_at ELSE :now_ms END
WHERE queue_id = :queue_id AND priority = :priority AND ready_at IS NOT NULL AND ready_at > :now_ms
AND ready_at <= :was_ms AND state = WAITING;

-- name: bring_forward
-- The same of what waits for a time that was counted from one that is now to come, that of a child's end among them: it is
-- due as much earlier. A job that was given a time of day (trait 1) keeps it until its first attempt.
-- params: queue_id small, state small, back_ms int, now_ms int
UPDATE jobs SET run_at = run_at - :back_ms, ready_at = ready_at - :back_ms
WHERE queue_id = :queue_id AND state = :state AND run_at > :now_ms AND (starts > 0 OR traits & FLAG_DATED = 0) AND (
    CASE
        WHEN starts = 0 THEN created_ms > :now_ms
        ELSE EXISTS (
            SELECT 1 FROM attempts
            WHERE attempts.job_id = jobs.id AND attempts.start = jobs.starts AND attempts.ended_at > :now_ms
        )
    END
    OR EXISTS (
        SELECT 1 FROM edges AS e CROSS JOIN jobs AS c ON c.id = e.child_id
        WHERE e.parent_id = jobs.id AND c.finished_at > :now_ms
    )
);

-- name: bring_expiries_forward
-- The same of jobs that must start within a time.
-- params: back_ms int, now_ms int
UPDATE jobs SET expires_at = expires_at - :back_ms
WHERE expires_at IS NOT NULL AND starts = 0 AND state IN (WAITING, DELAYED, WAITING_CHILDREN) AND expires_at > :now_ms AND traits & FLAG_DATED = 0 AND (
    created_ms > :now_ms OR EXISTS (
        SELECT 1 FROM edges AS e CROSS JOIN jobs AS c ON c.id = e.child_id
        WHERE e.parent_id = jobs.id AND c.finished_at > :now_ms
    )
);

-- name: bring_receipts_forward
-- The same of keys whose jobs were made or have ended at a time that is now to come.
-- params: back_ms int, now_ms int
UPDATE receipts SET expires_at = expires_at - :back_ms
WHERE expires_at > :now_ms AND (
    created_ms > :now_ms OR EXISTS (SELECT 1 FROM jobs WHERE jobs.id = receipts.job_id AND jobs.finished_at > :now_ms)
);

-- name: bring_ends_forward
-- Jobs that have ended at a time that is now to come ended as much earlier, and are kept no longer than others.
-- params: queue_id small, state small, back_ms int, now_ms int
UPDATE jobs SET finished_at = finished_at - :back_ms, prune_at = prune_at - :back_ms
WHERE queue_id = :queue_id AND state = :state AND finished_at > :now_ms;
