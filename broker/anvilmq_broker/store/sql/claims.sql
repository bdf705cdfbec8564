-- name: claim_heads
-- Get the first due jobs at the next priority. Large payloads are omitted to bound the size of the result.
-- params: queue_id small, above small, now_ms int, jobs small
-- returns: DeliveryRow
SELECT DELIVERY_COLUMNS, CASE WHEN length(b.data) <= 32768 THEN b.data END AS data
FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id LEFT JOIN job_progress AS p ON p.job_id = j.id
WHERE j.queue_id = :queue_id AND j.priority = (
    SELECT f.priority FROM jobs AS f
    WHERE f.queue_id = :queue_id AND f.ready_at IS NOT NULL AND f.priority > :above
    ORDER BY f.priority LIMIT 1
) AND j.ready_at IS NOT NULL AND j.ready_at <= :now_ms
ORDER BY j.ready_at, j.ready_seq LIMIT :jobs;

-- name: first_queued_jobs
-- List the first queued jobs across priorities, due or not. The last column is 1 if starting the job cannot make
-- another one ready, and any worker may run it.
-- params: queue_id small, above small, group_concurrency small, jobs small
SELECT j.id, j.ready_at, CASE WHEN j.stalled = 0 AND (j.order_key IS NULL OR coalesce(
    (SELECT g.concurrency FROM groups AS g WHERE g.queue_id = j.queue_id AND g.group_id = j.group_id), :group_concurrency
) = 1) THEN 1 ELSE 0 END
FROM jobs AS j WHERE j.queue_id = :queue_id AND j.ready_at IS NOT NULL AND j.priority > :above
ORDER BY j.priority, j.ready_at, j.ready_seq LIMIT :jobs;

-- name: unsuspected_front_jobs
-- List the jobs that were moved to the front, ahead of a position, and are not suspected of crashing workers.
-- params: queue_id small, priority small, before_seq int, jobs small
SELECT j.id FROM jobs AS j
WHERE j.queue_id = :queue_id AND j.priority = :priority AND j.ready_at IS NOT NULL AND j.ready_at = 0
    AND j.ready_seq < :before_seq AND NOT IS_SUSPECT
ORDER BY j.ready_seq LIMIT :jobs;

-- name: unsuspected_due_jobs
-- List the due jobs that were not moved to the front and are not suspected of crashing workers.
-- params: queue_id small, priority small, now_ms int, jobs small
SELECT j.id FROM jobs AS j
WHERE j.queue_id = :queue_id AND j.priority = :priority AND j.ready_at IS NOT NULL AND j.ready_at > 0
    AND j.ready_at <= :now_ms AND NOT IS_SUSPECT
ORDER BY j.ready_at, j.ready_seq LIMIT :jobs;

-- name: get_queued_jobs
-- Get the columns of `claim_heads` for the given jobs, without their payloads.
-- each: id int
-- returns: DeliveryRow
SELECT DELIVERY_COLUMNS, NULL AS data
FROM rows CROSS JOIN jobs AS j ON j.id = :id CROSS JOIN job_bodies AS b ON b.job_id = j.id
LEFT JOIN job_progress AS p ON p.job_id = j.id;

-- name: get_payloads
-- Fetch the payloads that `claim_heads` omitted.
-- each: job_id int
SELECT job_id, data FROM job_bodies WHERE job_id IN (SELECT :job_id FROM rows);

-- name: held_by_claim
-- List the jobs that are still leased under a claim ID.
-- params: worker_id text, claim_id text
-- returns: HeldDeliveryRow(DeliveryRow)
-- not null: token
SELECT DELIVERY_COLUMNS, b.data, j.token, j.queue_id
FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id LEFT JOIN job_progress AS p ON p.job_id = j.id
WHERE j.claim_id IS NOT NULL AND j.claim_id = :claim_id AND j.worker_id = :worker_id ORDER BY j.id;

-- name: start_jobs
-- Mark claimed jobs active. `packed` is "<job ID> <worker ID>". The condition tests ready_seq rather than ready_at, so
-- that the planner cannot choose to scan the ready index. The jobs behind a group's head can start without being queued.
-- params: now_ms int, claim_id text?, worker_lease_ms int?
-- pairs: token text, packed text
UPDATE jobs SET
    state = ACTIVE, ready_at = NULL, ready_seq = NULL, attempt = attempt + 1, starts = starts + 1, token = :token,
    worker_id = packed_text(:packed), claim_id = :claim_id, worker_lease_ms = :worker_lease_ms, started_at = :now_ms,
    timeout_at = CASE WHEN attempt_timeout_ms > 0 THEN :now_ms + attempt_timeout_ms END
FROM rows
WHERE jobs.id = packed_id(:packed) AND jobs.state + 0 IN (WAITING, DELAYED)
AND (jobs.ready_seq IS NOT NULL OR jobs.order_key IS NOT NULL);

-- name: suspects_among
-- Select the given jobs that are suspected of crashing workers, each with its worker if it is active.
-- each: id int
SELECT j.id, j.created_ms, CASE WHEN j.state = ACTIVE THEN j.worker_id END, j.max_stalled FROM jobs AS j
WHERE j.id IN (SELECT :id FROM rows) AND IS_SUSPECT;

-- name: set_attempt_limits
-- Store the limits that active jobs take from their handlers.
-- rows: id int, max_attempts small, max_starts small, attempt_timeout_ms int, timeout_at int?, traits small
UPDATE jobs SET
    max_attempts = :max_attempts, max_starts = :max_starts, attempt_timeout_ms = :attempt_timeout_ms,
    timeout_at = :timeout_at, traits = :traits
FROM rows
WHERE jobs.id = :id;

-- name: postpone_jobs
-- Move queued jobs to a later time in the ready queue.
-- params: ready_at int
-- each: id int
UPDATE jobs SET ready_at = :ready_at WHERE id IN (SELECT :id FROM rows) AND ready_seq IS NOT NULL;
