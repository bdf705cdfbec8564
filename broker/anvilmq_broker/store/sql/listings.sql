-- name: count_jobs_by_run_at
-- For each queue and state, count the jobs of the jobs_by_run_at index in a range of times, up to a limit.
-- params: max_rows small
-- rows: queue_id small, state small, after_ms int, until_ms int
SELECT q.queue_id, q.state, (
    SELECT count(*) FROM (
        SELECT 1 FROM jobs AS j INDEXED BY jobs_by_run_at
        WHERE j.queue_id IN (q.queue_id) AND j.state = q.state AND IN_RUN_AT_INDEX
        AND j.run_at > q.after_ms AND j.run_at <= q.until_ms
        ORDER BY j.queue_id, j.run_at LIMIT :max_rows
    ) AS checked
) FROM (SELECT :queue_id AS queue_id, :state AS state, :after_ms AS after_ms, :until_ms AS until_ms FROM rows) AS q;

-- name: list_jobs_by_run_at
-- Join the IDs of the jobs that count_jobs_by_run_at counts.
-- params: max_rows small
-- rows: queue_id small, state small, after_ms int, until_ms int
SELECT (
    SELECT group_concat(id) FROM (
        SELECT j.id FROM jobs AS j INDEXED BY jobs_by_run_at
        WHERE j.queue_id IN (q.queue_id) AND j.state = q.state AND IN_RUN_AT_INDEX
        AND j.run_at > q.after_ms AND j.run_at <= q.until_ms
        ORDER BY j.queue_id, j.run_at LIMIT :max_rows
    ) AS checked
) FROM (SELECT :queue_id AS queue_id, :state AS state, :after_ms AS after_ms, :until_ms AS until_ms FROM rows) AS q;

-- name: count_jobs_of_other_priorities
-- For each queue, count the jobs of the ready queue below and above one priority, each up to a limit.
-- params: priority small?, max_rows small
-- each: queue_id small
SELECT q.queue_id, (
    SELECT count(*) FROM (
        SELECT 1 FROM jobs AS j INDEXED BY jobs_line
        WHERE j.queue_id IN (q.queue_id) AND j.priority < :priority AND j.ready_at IS NOT NULL
        ORDER BY j.queue_id, j.priority LIMIT :max_rows
    ) AS checked
) + (
    SELECT count(*) FROM (
        SELECT 1 FROM jobs AS j INDEXED BY jobs_line
        WHERE j.queue_id IN (q.queue_id) AND j.priority > :priority AND j.ready_at IS NOT NULL
        ORDER BY j.queue_id, j.priority LIMIT :max_rows
    ) AS checked
) FROM (SELECT :queue_id AS queue_id FROM rows) AS q;

-- name: count_ready_jobs_of_priority
-- For each queue, count the jobs with one priority that are ready to start, up to a limit.
-- params: priority small?, now_ms int, max_rows small
-- each: queue_id small
SELECT q.queue_id, (
    SELECT count(*) FROM (
        SELECT 1 FROM jobs AS j INDEXED BY jobs_line
        WHERE j.queue_id IN (q.queue_id) AND j.priority = :priority AND j.ready_at IS NOT NULL AND j.ready_at <= :now_ms
        ORDER BY j.queue_id, j.ready_at LIMIT :max_rows
    ) AS checked
) FROM (SELECT :queue_id AS queue_id FROM rows) AS q;

-- name: list_ready_jobs_of_priority
-- Join the IDs of the jobs that count_ready_jobs_of_priority counts, except for those that are stored as delayed.
-- params: priority small?, now_ms int, max_rows small
-- each: queue_id small
SELECT (
    SELECT group_concat(id) FROM (
        SELECT j.id, j.state FROM jobs AS j INDEXED BY jobs_line
        WHERE j.queue_id IN (q.queue_id) AND j.priority = :priority AND j.ready_at IS NOT NULL AND j.ready_at <= :now_ms
        ORDER BY j.queue_id, j.ready_at LIMIT :max_rows
    ) AS checked WHERE checked.state + 0 = WAITING
) FROM (SELECT :queue_id AS queue_id FROM rows) AS q;

-- name: get_searched_columns
-- Get the columns that a search needs, by job ID.
-- params: max_payload_bytes int
-- each: id int
-- returns: SearchedRow
SELECT SEARCHED_COLUMNS
FROM rows CROSS JOIN jobs AS j ON j.id = :id CROSS JOIN job_bodies AS b ON b.job_id = j.id;

-- name: search_jobs
-- Like get_searched_columns, as rows with the joined text of many jobs.
-- params: first_label blob?, last_label blob?, name text?, worker_id text?, error text?, has_search small, may_be_in_id small, max_payload_bytes int
-- each: id int
-- returns: JoinedPageRow
SELECT JOINED_COLUMNS FROM (
    SELECT SIEVED_COLUMNS
    FROM rows CROSS JOIN jobs AS j ON j.id = :id CROSS JOIN job_bodies AS b ON b.job_id = j.id
) AS checked;

-- name: search_newest_jobs
-- Like newest_jobs, as one row with the joined text of all jobs. With a LIMIT around the join, SQLite would copy each row.
-- params: before int, page small
-- params: first_label blob?, last_label blob?, name text?, worker_id text?, error text?, has_search small, may_be_in_id small, max_payload_bytes int
-- returns: JoinedPageRow
SELECT JOINED_COLUMNS FROM (
    SELECT SIEVED_COLUMNS
    FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
    WHERE j.id < :before
    AND j.id >= coalesce((SELECT id FROM jobs WHERE id < :before ORDER BY id DESC LIMIT 1 OFFSET :page - 1), 0)
) AS checked;

-- name: search_oldest_jobs
-- Like oldest_jobs, as one row with the joined text of all jobs.
-- params: after int, page small
-- params: first_label blob?, last_label blob?, name text?, worker_id text?, error text?, has_search small, may_be_in_id small, max_payload_bytes int
-- returns: JoinedPageRow
SELECT JOINED_COLUMNS FROM (
    SELECT SIEVED_COLUMNS
    FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
    WHERE j.id > :after
    AND j.id <= coalesce((SELECT id FROM jobs WHERE id > :after ORDER BY id LIMIT 1 OFFSET :page - 1), (SELECT max(id) FROM jobs))
) AS checked;

-- name: search_newest_jobs_in_state
-- Like newest_jobs_in_state, as one row with the joined text of all jobs.
-- params: queue_id small, state small, before int, page small
-- params: first_label blob?, last_label blob?, name text?, worker_id text?, error text?, has_search small, may_be_in_id small, max_payload_bytes int
-- returns: JoinedPageRow
SELECT JOINED_COLUMNS FROM (
    SELECT SIEVED_COLUMNS
    FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
    WHERE j.queue_id IN (:queue_id) AND j.state = :state AND j.id < :before ORDER BY j.queue_id DESC, j.id DESC LIMIT :page
) AS checked;

-- name: search_oldest_jobs_in_state
-- Like oldest_jobs_in_state, as one row with the joined text of all jobs.
-- params: queue_id small, state small, after int, page small
-- params: first_label blob?, last_label blob?, name text?, worker_id text?, error text?, has_search small, may_be_in_id small, max_payload_bytes int
-- returns: JoinedPageRow
SELECT JOINED_COLUMNS FROM (
    SELECT SIEVED_COLUMNS
    FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
    WHERE j.queue_id IN (:queue_id) AND j.state = :state AND j.id > :after ORDER BY j.queue_id, j.id LIMIT :page
) AS checked;

-- name: search_newest_jobs_of_flow
-- Like newest_jobs_of_flow, as one row with the joined text of all jobs.
-- params: flow_id int, before int, page small
-- params: first_label blob?, last_label blob?, name text?, worker_id text?, error text?, has_search small, may_be_in_id small, max_payload_bytes int
-- returns: JoinedPageRow
SELECT JOINED_COLUMNS FROM (
    SELECT SIEVED_COLUMNS
    FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
    WHERE j.flow_id IN (:flow_id) AND j.flow_id IS NOT NULL AND j.id < :before ORDER BY j.flow_id DESC, j.id DESC LIMIT :page
) AS checked;

-- name: search_oldest_jobs_of_flow
-- Like oldest_jobs_of_flow, as one row with the joined text of all jobs.
-- params: flow_id int, after int, page small
-- params: first_label blob?, last_label blob?, name text?, worker_id text?, error text?, has_search small, may_be_in_id small, max_payload_bytes int
-- returns: JoinedPageRow
SELECT JOINED_COLUMNS FROM (
    SELECT SIEVED_COLUMNS
    FROM jobs AS j INNER JOIN job_bodies AS b ON b.job_id = j.id
    WHERE j.flow_id IN (:flow_id) AND j.flow_id IS NOT NULL AND j.id > :after ORDER BY j.flow_id, j.id LIMIT :page
) AS checked;
