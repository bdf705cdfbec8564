-- name: last_finished_jobs
-- Get a page of sort keys for each queue and terminal state, latest finish first, except for ordinary completed jobs.
-- params: page small
-- rows: queue_id small, state small, at_ms int, after int
SELECT :queue_id, :state, (SELECT group_concat(sort_key) FROM (
    SELECT j.finished_at || ',' || j.id AS sort_key FROM jobs AS j WHERE j.queue_id IN (:queue_id) AND j.state = :state
    AND IN_FINISH_INDEX
    AND j.finished_at <= :at_ms AND (j.finished_at < :at_ms OR j.id < :after)
    ORDER BY j.queue_id DESC, j.finished_at DESC, j.id DESC LIMIT :page
) AS checked) FROM rows;

-- name: first_finished_jobs
-- Like last_finished_jobs, in the opposite order.
-- params: page small
-- rows: queue_id small, state small, at_ms int, after int
SELECT :queue_id, :state, (SELECT group_concat(sort_key) FROM (
    SELECT j.finished_at || ',' || j.id AS sort_key FROM jobs AS j WHERE j.queue_id IN (:queue_id) AND j.state = :state
    AND IN_FINISH_INDEX
    AND j.finished_at >= :at_ms AND (j.finished_at > :at_ms OR j.id > :after)
    ORDER BY j.queue_id, j.finished_at, j.id LIMIT :page
) AS checked) FROM rows;

-- name: last_completed_jobs
-- Get the sort keys of the completed jobs that last_finished_jobs leaves out.
-- params: page small
-- rows: queue_id small, state small, at_ms int, after int
SELECT :queue_id, :state, (SELECT group_concat(sort_key) FROM (
    SELECT j.finished_at || ',' || j.id AS sort_key FROM jobs AS j WHERE j.queue_id IN (:queue_id) AND j.state = :state
    AND j.finished_at IS NOT NULL AND j.pinned = 0 AND j.prune_at IS NULL
    AND j.finished_at <= :at_ms AND (j.finished_at < :at_ms OR j.id < :after)
    ORDER BY j.queue_id DESC, j.finished_at DESC, j.id DESC LIMIT :page
) AS checked) FROM rows;

-- name: first_completed_jobs
-- Like last_completed_jobs, in the opposite order.
-- params: page small
-- rows: queue_id small, state small, at_ms int, after int
SELECT :queue_id, :state, (SELECT group_concat(sort_key) FROM (
    SELECT j.finished_at || ',' || j.id AS sort_key FROM jobs AS j WHERE j.queue_id IN (:queue_id) AND j.state = :state
    AND j.finished_at IS NOT NULL AND j.pinned = 0 AND j.prune_at IS NULL
    AND j.finished_at >= :at_ms AND (j.finished_at > :at_ms OR j.id > :after)
    ORDER BY j.queue_id, j.finished_at, j.id LIMIT :page
) AS checked) FROM rows;

-- name: newest_restarted_jobs
-- Get a page of sort keys for the waiting or delayed jobs of each queue that have started before, newest first.
-- params: page small
-- rows: queue_id small, state small, at_ms int, after int
SELECT :queue_id, :state, (SELECT group_concat(sort_key) FROM (
    SELECT :at_ms || ',' || j.id AS sort_key FROM jobs AS j WHERE j.queue_id IN (:queue_id) AND j.state = :state
    AND IN_FINISH_INDEX AND j.finished_at IS NULL AND j.id < :after
    ORDER BY j.queue_id DESC, j.finished_at DESC, j.id DESC LIMIT :page
) AS checked) FROM rows;

-- name: newest_jobs_in_states
-- Get a page of sort keys for each queue and state, newest first.
-- params: page small
-- rows: queue_id small, state small, at_ms int, after int
SELECT :queue_id, :state, (SELECT group_concat(sort_key) FROM (
    SELECT :at_ms || ',' || j.id AS sort_key FROM jobs AS j WHERE j.queue_id IN (:queue_id) AND j.state = :state
    AND j.id < :after
    ORDER BY j.queue_id DESC, j.id DESC LIMIT :page
) AS checked) FROM rows;

-- name: oldest_jobs_in_states
-- Like newest_jobs_in_states, in the opposite order.
-- params: page small
-- rows: queue_id small, state small, at_ms int, after int
SELECT :queue_id, :state, (SELECT group_concat(sort_key) FROM (
    SELECT :at_ms || ',' || j.id AS sort_key FROM jobs AS j WHERE j.queue_id IN (:queue_id) AND j.state = :state
    AND j.id > :after
    ORDER BY j.queue_id, j.id LIMIT :page
) AS checked) FROM rows;

-- name: count_retrying_jobs
-- For each queue and state, count the checked jobs that have started before, and those whose last attempt has an error.
-- The first count is multiplied by 65,536, because a subquery returns one value.
-- params: max_rows small
-- rows: queue_id small, state small
SELECT q.queue_id, (
    SELECT count(*) * 65536 + count(checked.error) FROM (
        SELECT (SELECT LAST_ERROR FROM attempts AS a WHERE a.job_id = j.id ORDER BY a.start DESC LIMIT 1) AS error
        FROM jobs AS j WHERE j.queue_id IN (q.queue_id) AND j.state = q.state AND IN_FINISH_INDEX
        ORDER BY j.queue_id DESC, j.finished_at DESC, j.id DESC LIMIT :max_rows
    ) AS checked
) FROM (SELECT :queue_id AS queue_id, :state AS state FROM rows) AS q;

-- name: recently_failed_jobs
-- For each queue, get the numbers of the jobs that failed last, separated by commas.
-- params: after_ms int, max_rows small
-- each: queue_id small
SELECT (SELECT group_concat(number) FROM (
    SELECT j.id AS number FROM jobs AS j WHERE j.queue_id IN (q.queue_id) AND j.state = FAILED
    AND IN_FINISH_INDEX AND j.finished_at > :after_ms
    ORDER BY j.queue_id DESC, j.finished_at DESC, j.id DESC LIMIT :max_rows
) AS checked) FROM (SELECT :queue_id AS queue_id FROM rows) AS q;

-- name: failure_sources
-- Get the queue and the finish time of each job, and the scheduler and the template that started it.
-- each: job_id int
-- returns: FailureSourceRow
-- not null: finished_at
SELECT j.id, j.level, j.queue_id, j.scheduler, f.template, f.is_direct, j.finished_at
FROM rows CROSS JOIN jobs AS j ON j.id = :job_id LEFT JOIN flows AS f ON f.root_id = j.flow_id;

-- name: get_small_payloads
-- Get the payloads that are no larger than a limit.
-- params: max_bytes int
-- each: job_id int
SELECT b.job_id, b.data FROM rows CROSS JOIN job_bodies AS b ON b.job_id = :job_id WHERE length(b.data) <= :max_bytes;
