-- name: first_of_next_class
-- The earliest place of the next priority class in the line: what is claimable later costs a seek a class in use.
-- params: queue_id small, above small
SELECT priority, ready_at FROM jobs
WHERE queue_id = :queue_id AND ready_at IS NOT NULL AND priority > :above
ORDER BY priority, ready_at LIMIT 1;

-- name: next_due_class
-- The next class of the line with a due job, and the earliest place in time of the classes before it; NULL: there is none.
-- One statement for all of them: to send one costs more than the seeks for ten.
-- params: queue_id small, above small, now_ms int
WITH RECURSIVE reached (priority, ready_at) AS (
    SELECT :above, CAST(NULL AS BIGINT)
    UNION ALL
    SELECT j.priority, j.ready_at FROM reached CROSS JOIN jobs AS j ON j.id = (
        SELECT id FROM jobs WHERE queue_id = :queue_id AND ready_at IS NOT NULL AND priority > reached.priority
        ORDER BY priority, ready_at LIMIT 1
    ) WHERE reached.ready_at IS NULL OR reached.ready_at > :now_ms
)
SELECT max(CASE WHEN ready_at <= :now_ms THEN priority END), min(CASE WHEN ready_at > :now_ms THEN ready_at END)
FROM reached;

-- name: claim_heads
-- The first due jobs of the next priority class, with what a delivery carries; of large payloads the length alone, so that
-- however many are asked for, what comes back is bounded.
-- params: queue_id small, above small, now_ms int, jobs small
SELECT DELIVERY_COLUMNS, CASE WHEN length(b.data) <= 32768 THEN b.data END
FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id LEFT JOIN job_progress AS p ON p.job_id = j.id
WHERE j.queue_id = :queue_id AND j.priority = (
    SELECT f.priority FROM jobs AS f
    WHERE f.queue_id = :queue_id AND f.ready_at IS NOT NULL AND f.priority > :above
    ORDER BY f.priority LIMIT 1
) AND j.ready_at IS NOT NULL AND j.ready_at <= :now_ms
ORDER BY j.ready_at, j.ready_seq LIMIT :jobs;

-- name: get_payloads
-- The large ones among claimed jobs.
-- each: job_id int
SELECT job_id, data FROM job_bodies WHERE job_id IN (SELECT :job_id FROM rows);

-- name: held_by_claim
-- What a claim has got and still holds, as a delivery carries it.
-- params: worker_id text, claim_id text
SELECT j.token, j.queue_id, DELIVERY_COLUMNS, b.data
FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id LEFT JOIN job_progress AS p ON p.job_id = j.id
WHERE j.claim_id IS NOT NULL AND j.claim_id = :claim_id AND j.worker_id = :worker_id ORDER BY j.id;

-- name: start_jobs
-- Claimed jobs become active. place: the job's id, a space, the worker.
-- params: now_ms int, claim_id text
-- pairs: token text, packed text
UPDATE jobs SET
    state = ACTIVE, ready_at = NULL, ready_seq = NULL, attempt = attempt + 1, starts = starts + 1, token = :token,
    worker_id = packed_text(:packed), claim_id = :claim_id, started_at = :now_ms,
    timeout_at = CASE WHEN attempt_timeout_ms > 0 THEN :now_ms + attempt_timeout_ms END
FROM rows
WHERE jobs.id = packed_id(:packed) AND jobs.state IN (WAITING, DELAYED) AND jobs.ready_seq IS NOT NULL;

-- name: complete_jobs
-- Completions of running attempts whose tokens memory has compared: jobs that have no retention of their own, wait for no
-- child and are not to be cancelled. The statement `changed_rows` tells that memory was right.
-- params: now_ms int
-- each: id int
UPDATE jobs SET
    state = COMPLETED, token = NULL, claim_id = NULL, timeout_at = NULL, finished_at = :now_ms,
    finish_reason = REASON_COMPLETED, last_token = token, last_outcome = SETTLE_COMPLETE, last_answer = COMPLETED
WHERE id IN (SELECT :id FROM rows) AND state = ACTIVE AND traits < FLAG_OWN_RETENTION AND cancel_requested = 0 AND pending = 0;

-- name: insert_results
-- Values of completed jobs; an empty one has no row.
-- rows: job_id int, content_type text, data blob
INSERT INTO results (job_id, content_type, data) SELECT :job_id, :content_type, :data
FROM rows WHERE true
ON CONFLICT (job_id) DO UPDATE SET content_type = excluded.content_type, data = excluded.data;

-- name: save_jobs
-- Everything a decision may change, if the row is still as it was loaded.
-- rows: id int, was_state small, was_token text, state small, run_at int, ready_at int, ready_seq int, attempt small
-- rows: starts small, stalled small, token text, worker_id text, claim_id text, started_at int, timeout_at int
-- rows: finished_at int, finish_reason small, finish_message text, cancel_requested small, last_token text
-- rows: last_outcome small, last_answer small, prune_at int, expires_at int, caused_by int, caused_by_created_ms int
-- rows: traits small, flow_id int, flow_created_ms int, level small, pending small, gate text, past_starts small
UPDATE jobs SET
    state = :state, run_at = :run_at, ready_at = :ready_at, ready_seq = :ready_seq, attempt = :attempt, starts = :starts,
    stalled = :stalled, token = :token, worker_id = :worker_id, claim_id = :claim_id, started_at = :started_at,
    timeout_at = :timeout_at, finished_at = :finished_at, finish_reason = :finish_reason,
    finish_message = :finish_message, cancel_requested = :cancel_requested, last_token = :last_token,
    last_outcome = :last_outcome, last_answer = :last_answer, prune_at = :prune_at, expires_at = :expires_at,
    caused_by = :caused_by, caused_by_created_ms = :caused_by_created_ms, traits = :traits, flow_id = :flow_id,
    flow_created_ms = :flow_created_ms, level = :level, pending = :pending, gate = :gate, past_starts = :past_starts
FROM rows
WHERE jobs.id = :id AND jobs.state = :was_state AND coalesce(jobs.token, '') = coalesce(:was_token, '')
RETURNING id;

-- name: insert_attempts
-- Attempts that ended other than by completion.
-- rows: job_id int, start small, number small, worker_id text, started_at int, ended_at int, outcome small, token text
-- rows: settle_outcome small, answer small, error_type text, error_message text, error_stack text, error_details text
INSERT INTO attempts (
    job_id, start, number, worker_id, started_at, ended_at, outcome, token, settle_outcome, answer, error_type,
    error_message, error_stack, error_details
)
SELECT
    :job_id, :start, :number, :worker_id, :started_at, :ended_at, :outcome, :token, :settle_outcome, :answer, :error_type,
    :error_message, :error_stack, :error_details
FROM rows WHERE true;

-- name: trim_attempts
-- Only the last attempts are kept: those after the start that `kept` newer ones follow.
-- params: job_id int, kept small
DELETE FROM attempts WHERE job_id = :job_id AND start <= (
    SELECT start FROM attempts WHERE job_id = :job_id ORDER BY start DESC LIMIT 1 OFFSET :kept
);

-- name: settled_attempt
-- The answer first given to a settled token of an earlier attempt.
-- params: job_id int, token text, settle_outcome small
SELECT answer FROM attempts WHERE job_id = :job_id AND token = :token AND settle_outcome = :settle_outcome;

-- name: set_progress
-- The newest progress of a running attempt.
-- params: job_id int, progress text
INSERT INTO job_progress (job_id, progress) VALUES (:job_id, :progress)
ON CONFLICT (job_id) DO UPDATE SET progress = excluded.progress;

-- name: last_log_line
-- Number of the newest line, none for a job without a log.
-- params: job_id int
SELECT line FROM job_logs WHERE job_id = :job_id ORDER BY line DESC LIMIT 1;

-- name: insert_log_lines
-- Lines of a running attempt.
-- params: job_id int, attempt small
-- rows: line int, at_ms int, level text, text text
INSERT INTO job_logs (job_id, line, at_ms, level, attempt, text)
SELECT :job_id, :line, :at_ms, :level, :attempt, :text
FROM rows WHERE true;

-- name: trim_log
-- Only the last lines are kept.
-- params: job_id int, up_to int
DELETE FROM job_logs WHERE job_id = :job_id AND line <= :up_to;
