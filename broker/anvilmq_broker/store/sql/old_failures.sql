-- name: keepable_failures
-- Select the given failed jobs that have no retention count and are not inside a graph, and whether each has children.
-- each: id int
SELECT r.id, CASE WHEN (SELECT 1 FROM edges AS e WHERE e.parent_id = r.id LIMIT 1) IS NULL THEN 0 ELSE 1 END
FROM rows CROSS JOIN jobs AS r ON r.id = :id
WHERE r.keep_failed IS NULL AND (r.traits & FLAG_IN_GRAPH = 0 OR IS_GRAPH_ROOT);

-- name: descendants_kept_by
-- List the finished jobs that each given job keeps, directly or through others that have not completed.
-- The traits keep PostgreSQL from answering with a skip scan of jobs_by_state alone.
-- each: id int
-- returns: KeptDescendantRow
-- not null: finished_at
WITH RECURSIVE reached (top_id, id) AS (
    SELECT e.parent_id, e.child_id FROM rows CROSS JOIN edges AS e ON e.parent_id = :id
    UNION ALL SELECT reached.top_id, e.child_id FROM reached CROSS JOIN jobs AS p ON p.id = reached.id
    CROSS JOIN edges AS e ON e.parent_id = p.id WHERE p.state + 0 <> COMPLETED AND p.traits >= 0
)
SELECT reached.top_id AS top_id, j.queue_id, j.state, j.pinned, j.prune_at, j.finished_at
FROM reached CROSS JOIN jobs AS j ON j.id = reached.id WHERE j.state + 0 >= COMPLETED;

-- name: old_failures_keeping
-- Select the old failures that keep the given jobs, directly or through others that have not completed.
-- The traits keep PostgreSQL from answering with a skip scan of jobs_by_state alone.
-- each: id int
WITH RECURSIVE reached (id) AS (
    SELECT e.parent_id FROM rows CROSS JOIN edges AS e ON e.child_id = :id
    UNION SELECT e.parent_id FROM reached CROSS JOIN jobs AS p ON p.id = reached.id
    CROSS JOIN edges AS e ON e.child_id = p.id WHERE p.state + 0 <> COMPLETED AND p.traits >= 0
)
SELECT o.job_id FROM reached CROSS JOIN old_failures AS o ON o.job_id = reached.id;

-- name: insert_old_failures
-- Record failed jobs as old failures, and return the size of each with its descendants.
-- params: row_bytes small
-- each: id int
INSERT INTO old_failures (job_id, queue_id, finished_at, size)
SELECT f.id, f.queue_id, f.finished_at, (
    WITH RECURSIVE reached (id) AS (
        SELECT f.id UNION SELECT e.child_id FROM reached CROSS JOIN edges AS e ON e.parent_id = reached.id
    )
    SELECT CAST(sum(:row_bytes + ALL_STORED_BYTES) AS bigint) FROM reached CROSS JOIN jobs AS jobs ON jobs.id = reached.id
)
FROM rows CROSS JOIN jobs AS f ON f.id = :id
RETURNING size;

-- name: delete_old_failures
-- Stop counting jobs as old failures, and return the sizes of those that were.
-- each: job_id int
DELETE FROM old_failures WHERE job_id IN (SELECT :job_id FROM rows) RETURNING size;

-- name: old_failures_among
-- Select the given jobs that are old failures, or that are kept past their retention for an ancestor that is one.
-- each: id int
WITH RECURSIVE reached (job_id, id, pinned) AS (
    SELECT j.id, j.id, j.pinned FROM rows CROSS JOIN jobs AS j ON j.id = :id
    UNION ALL SELECT reached.job_id, e.parent_id, reached.pinned FROM reached CROSS JOIN edges AS e ON e.child_id = reached.id
    WHERE reached.pinned = 1
)
SELECT reached.job_id FROM reached CROSS JOIN old_failures AS o ON o.job_id = reached.id;

-- name: old_failures_in_queue
-- List a queue's old failures.
-- params: queue_id small, page small
SELECT job_id FROM old_failures WHERE queue_id IN (:queue_id) AND size > 0 ORDER BY queue_id, job_id LIMIT :page;

-- name: oldest_failures
-- List the oldest of the old failures, with their sizes.
-- params: page small
SELECT job_id, size FROM old_failures WHERE finished_at >= 0 ORDER BY finished_at, job_id LIMIT :page;

-- name: pruning_rows
-- Get what a pruning pass needs to know about the given finished jobs.
-- each: id int
-- returns: PruningRow
SELECT PRUNING_COLUMNS FROM jobs WHERE id IN (SELECT :id FROM rows);

-- name: count_old_failure_bytes
-- Add up the sizes of the old failures at startup.
-- returns: value
SELECT CAST(coalesce(sum(size), 0) AS bigint) FROM old_failures;

-- name: get_deleted_failures
-- Get the record of the old failures that were deleted for space.
-- returns: value?
SELECT value FROM meta WHERE key = 'deleted_failures';

-- name: set_deleted_failures
-- Replace that record.
-- params: value text
INSERT INTO meta (key, value) VALUES ('deleted_failures', :value) ON CONFLICT (key) DO UPDATE SET value = excluded.value;

-- name: export_old_failures
-- Export the old failures. Their sizes depend on how the database encodes text.
SELECT job_id, queue_id, finished_at FROM old_failures ORDER BY job_id;
