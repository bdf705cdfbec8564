-- name: all_queues
-- Load the queues at startup. Stored revisions start at 0, which the API reserves for "any revision".
-- A max_completed of -1 is unset.
-- returns: QueueRow
SELECT
    id, name, revision + 1 AS revision, max_active, rate_max, rate_window_ms, group_concurrency, group_rate_max,
    group_rate_window_ms, group_failure_policy, ordering_delay_ms, defaults, nullif(max_completed, -1) AS max_completed,
    max_failed,
    max_jobs, paused_at, paused_reason, declared_pause_at, limited_until, owner, obliterated,
    dead_letter_queue, dead_letter_job, rate_strict, recent_starts, dead_letter_expired, is_released
FROM queues ORDER BY id;

-- name: save_queue
-- Store a queue's settings, pauses, rate limit state and owner.
-- params: id small, revision int, max_active int, rate_max int, rate_window_ms int, group_concurrency int, group_rate_max int, group_rate_window_ms int, group_failure_policy small, ordering_delay_ms int, defaults blob, max_completed int, max_failed int, max_jobs int, paused_at int?, paused_reason text, declared_pause_at int?, limited_until int, owner blob?, obliterated small, dead_letter_queue text, dead_letter_job text, rate_strict small, recent_starts blob?, dead_letter_expired small, is_released small
UPDATE queues SET
    revision = :revision - 1, max_active = :max_active, rate_max = :rate_max, rate_window_ms = :rate_window_ms,
    group_concurrency = :group_concurrency, group_rate_max = :group_rate_max,
    group_rate_window_ms = :group_rate_window_ms, group_failure_policy = :group_failure_policy,
    ordering_delay_ms = :ordering_delay_ms, defaults = :defaults, max_completed = :max_completed,
    max_failed = :max_failed, max_jobs = :max_jobs, paused_at = :paused_at, paused_reason = :paused_reason,
    declared_pause_at = :declared_pause_at,
    limited_until = :limited_until, owner = :owner, obliterated = :obliterated,
    dead_letter_queue = :dead_letter_queue, dead_letter_job = :dead_letter_job, rate_strict = :rate_strict,
    recent_starts = :recent_starts, dead_letter_expired = :dead_letter_expired, is_released = :is_released
WHERE id = :id;

-- name: save_recent_starts
-- Store a queue's recent starts with each claim, so that a restart does not reset them.
-- params: id small, recent_starts blob?
UPDATE queues SET recent_starts = :recent_starts WHERE id = :id;

-- name: count_due_delayed_jobs
-- For each queue, count the jobs that are due among its oldest delayed jobs.
-- params: max_rows small, now_ms int
-- each: queue_id small
SELECT q.queue_id, (
    SELECT count(*) FROM (
        SELECT DUE_AT AS run_at FROM jobs AS j WHERE j.queue_id IN (q.queue_id) AND j.state = DELAYED
        ORDER BY j.queue_id, j.id LIMIT :max_rows
    ) WHERE run_at <= :now_ms
) FROM (SELECT :queue_id AS queue_id FROM rows) AS q;

-- name: count_prioritized_jobs
-- Count the jobs that are due among a queue's first jobs with a priority above 0. This reads only an index.
-- params: queue_id small, now_ms int, max_rows small
SELECT count(*) FROM (
    SELECT ready_at FROM jobs WHERE queue_id = :queue_id AND ready_at IS NOT NULL AND priority > 0
    ORDER BY priority, ready_at LIMIT :max_rows
) WHERE ready_at <= :now_ms;

-- name: count_jobs_in_ordering_delay
-- For each queue, count the jobs that are not due yet among its newest waiting jobs.
-- params: max_rows small, now_ms int
-- each: queue_id small
SELECT q.queue_id, (
    SELECT count(*) FROM (
        SELECT DUE_AT AS run_at FROM jobs AS j WHERE j.queue_id IN (q.queue_id) AND j.state = WAITING
        ORDER BY j.queue_id DESC, j.id DESC LIMIT :max_rows
    ) WHERE run_at > :now_ms
) FROM (SELECT :queue_id AS queue_id FROM rows) AS q;

-- name: obliterated_queues
-- List a page of the obliterated queues at startup.
-- params: after small, page small
SELECT id FROM queues WHERE id > :after AND obliterated = 1 ORDER BY id LIMIT :page;

-- name: delete_empty_queues
-- Delete those of these queues that have no jobs, keys or groups.
-- each: id small
DELETE FROM queues WHERE id IN (SELECT :id FROM rows)
AND (SELECT 1 FROM jobs AS j INDEXED BY jobs_by_state WHERE j.queue_id IN (queues.id) ORDER BY j.queue_id, j.state, j.id LIMIT 1) IS NULL
AND (SELECT 1 FROM receipts AS r WHERE r.queue_id = queues.id LIMIT 1) IS NULL
AND (SELECT 1 FROM dedup AS d WHERE d.queue_id = queues.id LIMIT 1) IS NULL
AND (SELECT 1 FROM groups AS g WHERE g.queue_id = queues.id LIMIT 1) IS NULL
RETURNING id;

-- name: delete_counts_of_queues
-- Delete the job counts of deleted queues, by their (queue, state) keys.
-- each: id small
DELETE FROM counts WHERE id IN (SELECT :id FROM rows);

-- name: delete_group_counts_of_queues
-- The same for their group counts.
-- each: id small
DELETE FROM group_counts WHERE id IN (SELECT :id FROM rows);
