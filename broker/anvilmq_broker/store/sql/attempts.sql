-- name: complete_jobs
-- Complete active jobs in bulk. The caller has checked their lease tokens against the cache, and verifies the number of
-- changed rows.
-- params: now_ms int
-- each: id int
UPDATE jobs SET
    state = COMPLETED, token = NULL, claim_id = NULL, timeout_at = NULL, finished_at = :now_ms,
    finish_reason = REASON_COMPLETED, last_token = token, last_outcome = SETTLE_COMPLETE, last_answer = COMPLETED
WHERE id IN (SELECT :id FROM rows) AND state + 0 = ACTIVE AND traits & FLAGS_NO_BULK_COMPLETION = 0 AND cancel_requested = 0 AND pending = 0;

-- name: insert_results
-- Store job results. An empty result has no row.
-- rows: job_id int, content_type text?, data blob
INSERT INTO results (job_id, content_type, data) SELECT :job_id, :content_type, :data
FROM rows WHERE true
ON CONFLICT (job_id) DO UPDATE SET content_type = excluded.content_type, data = excluded.data;

-- name: insert_attempts
-- Record attempts that ended without completing their job.
-- rows: job_id int, start small, number small, worker_id text, started_at int, ended_at int, outcome small, token text
-- rows: settle_outcome small, answer small, handler_returned small?
-- rows: error_type text?, error_message text?, error_stack text?, error_details text?
INSERT INTO attempts (
    job_id, start, number, worker_id, started_at, ended_at, outcome, token, settle_outcome, answer, handler_returned, error_type,
    error_message, error_stack, error_details
)
SELECT
    :job_id, :start, :number, :worker_id, :started_at, :ended_at, :outcome, :token, :settle_outcome, :answer, :handler_returned, :error_type,
    :error_message, :error_stack, :error_details
FROM rows WHERE true;

-- name: trim_attempts
-- Delete all but the most recent attempts of each job.
-- params: kept small
-- each: job_id int
DELETE FROM attempts WHERE job_id IN (SELECT :job_id FROM rows) AND start <= (
    SELECT a.start FROM attempts AS a WHERE a.job_id = attempts.job_id ORDER BY a.start DESC LIMIT 1 OFFSET :kept
);

-- name: get_attempts_by_start
-- Load one attempt of each job.
-- rows: job_id int, start small
-- returns: AttemptRow
SELECT a.job_id, a.number, a.start, a.worker_id, a.started_at, a.ended_at, a.outcome, a.handler_returned, a.error_type, a.error_message,
    a.error_stack, a.error_details
FROM rows CROSS JOIN attempts AS a ON a.job_id = :job_id AND a.start = :start;

-- name: settled_attempts
-- Get the outcome that a worker first reported with each lease token, and the job state that was returned.
-- rows: job_id int, token text
SELECT a.job_id, a.token, a.settle_outcome, a.answer
FROM rows CROSS JOIN attempts AS a ON a.job_id = :job_id WHERE a.token = :token;

-- name: set_progress
-- Store a job's latest progress.
-- params: job_id int, progress text
INSERT INTO job_progress (job_id, progress) VALUES (:job_id, :progress)
ON CONFLICT (job_id) DO UPDATE SET progress = excluded.progress;

-- name: set_blocked
-- Mark an attempt as blocked. The time is kept if only its reason or message changes.
-- params: job_id int, token text?, reason text, message text, now_ms int
INSERT INTO job_progress (job_id, progress, blocked_token, blocked_reason, blocked_message, blocked_since)
VALUES (:job_id, '', :token, :reason, :message, :now_ms)
ON CONFLICT (job_id) DO UPDATE SET
    blocked_token = excluded.blocked_token, blocked_reason = excluded.blocked_reason,
    blocked_message = excluded.blocked_message,
    blocked_since = CASE
        WHEN job_progress.blocked_token = excluded.blocked_token THEN job_progress.blocked_since
        ELSE excluded.blocked_since
    END;

-- name: hold_jobs
-- Report jobs as blocked whenever they are not running, and return when each was first held.
-- params: message text, now_ms int
-- each: job_id int
-- not null: blocked_since
INSERT INTO job_progress (job_id, progress, blocked_token, blocked_reason, blocked_message, blocked_since)
SELECT :job_id, '', 'held', 'Held', :message, :now_ms FROM rows WHERE true
ON CONFLICT (job_id) DO UPDATE SET
    blocked_token = 'held', blocked_reason = 'Held', blocked_message = excluded.blocked_message,
    blocked_since = CASE WHEN job_progress.blocked_token = 'held' THEN job_progress.blocked_since ELSE excluded.blocked_since END
RETURNING job_id, blocked_since;

-- name: clear_blocked
-- Mark an attempt as no longer blocked.
-- params: job_id int
UPDATE job_progress SET blocked_token = NULL, blocked_reason = NULL, blocked_message = NULL, blocked_since = NULL
WHERE job_id = :job_id;

-- name: blocked_jobs
-- List the oldest blocked jobs in a range of job numbers.
-- params: low int, high int, page small
-- returns: BlockedJobRow
-- not null: blocked_reason, blocked_message, blocked_since
SELECT j.id, j.created_ms, j.queue_id, j.scheduler, p.blocked_reason, p.blocked_message, p.blocked_since
FROM job_progress AS p CROSS JOIN jobs AS j ON j.id = p.job_id
WHERE p.job_id >= :low AND p.job_id <= :high AND p.blocked_token IS NOT NULL AND p.blocked_token = coalesce(j.token, 'held')
ORDER BY p.job_id LIMIT :page;

-- name: last_log_lines
-- Get the number of each job's last log line, or 0 if it has none.
-- each: id int
SELECT j.id, coalesce((SELECT max(l.line) FROM job_logs AS l WHERE l.job_id = j.id), 0)
FROM rows CROSS JOIN jobs AS j ON j.id = :id;

-- name: count_log_lines
-- Count a job's stored log lines.
-- params: job_id int
-- returns: value
SELECT count(*) FROM job_logs WHERE job_id = :job_id;

-- name: insert_log_lines
-- Append lines to a job's log.
-- params: job_id int, attempt small
-- rows: line int, at_ms int, level text, text text
INSERT INTO job_logs (job_id, line, at_ms, level, attempt, text)
SELECT :job_id, :line, :at_ms, :level, :attempt, :text
FROM rows WHERE true;

-- name: delete_logs
-- Delete the logs of these jobs.
-- each: id int
DELETE FROM job_logs WHERE job_id IN (SELECT :id FROM rows);

-- name: trim_log
-- Delete a range of a job's log lines.
-- params: job_id int, after int, up_to int
DELETE FROM job_logs WHERE job_id = :job_id AND line > :after AND line <= :up_to;

-- name: replace_log_line
-- Replace a log line with a warning.
-- params: job_id int, line int, text text
UPDATE job_logs SET level = 'warning', text = :text WHERE job_id = :job_id AND line = :line;
