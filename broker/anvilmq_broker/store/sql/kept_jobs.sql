-- name: graph_roots_above
-- For each job, get the state and finish time of the root of each graph around it that is not itself a step.
-- each: id int
WITH RECURSIVE reached (job_id, id) AS (
    SELECT e.child_id, e.parent_id FROM rows CROSS JOIN edges AS e ON e.child_id = :id
    UNION ALL SELECT reached.job_id, e.parent_id FROM reached CROSS JOIN edges AS e ON e.child_id = reached.id
)
SELECT reached.job_id, r.state, r.finished_at FROM reached CROSS JOIN jobs AS r ON r.id = reached.id WHERE IS_GRAPH_ROOT;

-- name: keep_for_graphs
-- Pin jobs for their graphs, each with the time at which its root completed, or 0.
-- pairs: id int, completed_at int
UPDATE jobs SET pinned = 1, graph_completed_at = :completed_at FROM rows WHERE jobs.id = :id
RETURNING queue_id, state, prune_at;

-- name: release_kept_jobs_of_graphs
-- Unpin the jobs that were waiting for a root to complete, in the flows of those of these jobs that are such roots.
-- The root of a tree counts too, because its scheduler may have kept its jobs.
-- `coalesce` keeps PostgreSQL from finding a root through the partial index `jobs_flow`.
-- each: id int
UPDATE jobs SET UNPINNED WHERE flow_id IN (
    SELECT coalesce(r.flow_id, r.id) FROM rows CROSS JOIN jobs AS r ON r.id = :id WHERE IS_GRAPH_ROOT OR r.level = 1
) AND flow_id IS NOT NULL AND graph_completed_at + 0 = 0
RETURNING queue_id, state, prune_at;

-- name: kept_for_completed_graphs
-- List the jobs in one queue and state that are kept for graphs that completed before a given time.
-- params: queue_id small, state small, completed_before int, page small
SELECT id FROM jobs WHERE queue_id = :queue_id AND state = :state AND graph_completed_at IS NOT NULL
AND graph_completed_at > 0 AND graph_completed_at < :completed_before ORDER BY graph_completed_at LIMIT :page;

-- name: kept_for_open_graphs
-- List the jobs in one queue and state that finished before a given time, and whose graphs have not completed.
-- params: queue_id small, state small, finished_before int, page small
SELECT id FROM jobs INDEXED BY jobs_kept_for_graph
WHERE queue_id = :queue_id AND state = :state AND graph_completed_at IS NOT NULL
AND graph_completed_at = 0 AND finished_at < :finished_before ORDER BY finished_at LIMIT :page;

-- name: kept_completed_sizes
-- List a queue's completed jobs that are kept for graphs, each after the size of its payload and result.
-- params: queue_id small, page small
-- returns: SizedPruningRow(PruningRow)
-- not null: stored_bytes
SELECT PRUNING_COLUMNS, STORED_BYTES AS stored_bytes FROM jobs
WHERE queue_id = :queue_id AND state = COMPLETED AND graph_completed_at IS NOT NULL
ORDER BY graph_completed_at, finished_at LIMIT :page;

-- name: expired_graph_jobs
-- Count the jobs in a flow that the default retention would have removed if they were not in a graph.
-- A job that no pruning pass has pinned yet is recognized by its age.
-- params: flow_id int, finished_before int
WITH RECURSIVE reached (id) AS (
    SELECT id FROM jobs WHERE flow_id = :flow_id AND flow_id IS NOT NULL AND (
        graph_completed_at + 0 IS NOT NULL
        OR (traits & FLAG_IN_GRAPH <> 0 AND state = COMPLETED AND finished_at < :finished_before AND NOT IS_NEEDED)
    )
    UNION SELECT e.child_id FROM reached CROSS JOIN edges AS e ON e.parent_id = reached.id
)
SELECT count(*) FROM reached;

-- name: first_kept_times
-- For each (queue, state) key, get the earliest completion of a graph that keeps one of its jobs, and the earliest
-- finish time among the jobs whose graphs have not completed.
-- each: key small
SELECT k.key, (
    SELECT graph_completed_at FROM jobs
    WHERE queue_id = k.key >> 4 AND state = k.key & 15 AND graph_completed_at IS NOT NULL AND graph_completed_at > 0
    ORDER BY graph_completed_at LIMIT 1
), (
    SELECT finished_at FROM jobs INDEXED BY jobs_kept_for_graph
    WHERE queue_id = k.key >> 4 AND state = k.key & 15 AND graph_completed_at IS NOT NULL AND graph_completed_at = 0
    ORDER BY finished_at LIMIT 1
) FROM (SELECT :key AS key FROM rows) AS k;
