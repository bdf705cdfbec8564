-- name: set_priorities_and_revisions
-- Save the columns that only UpdateJob changes.
-- rows: id int, priority small, revision int
UPDATE jobs SET priority = :priority, revision = :revision FROM rows WHERE jobs.id = :id;

-- name: set_delay_starts
-- Record when each edited delay began, or 0 if the edit set an absolute time.
-- rows: id int, delayed_at int
UPDATE jobs SET delayed_at = :delayed_at FROM rows WHERE jobs.id = :id;

-- name: set_content_types
-- Replace the content types of jobs. NULL means JSON.
-- rows: job_id int, content_type text?
UPDATE job_bodies SET content_type = :content_type FROM rows WHERE job_bodies.job_id = :job_id;

-- name: get_candidates
-- Load the columns that filters need, by job ID.
-- each: id int
-- returns: ListingRow
SELECT LISTING_COLUMNS
FROM rows CROSS JOIN jobs AS j ON j.id = :id CROSS JOIN job_bodies AS b ON b.job_id = j.id;

-- name: delete_receipts_of_queue
-- Delete a limited number of a queue's receipts.
-- params: queue_id small, page small
DELETE FROM receipts WHERE rowid IN (SELECT r.rowid FROM receipts AS r WHERE r.queue_id = :queue_id LIMIT :page)
RETURNING job_id;

-- name: delete_dedup_of_queue
-- Delete a limited number of a queue's deduplication IDs.
-- params: queue_id small, page small
DELETE FROM dedup
WHERE queue_id = :queue_id AND dedup_id IN (SELECT d.dedup_id FROM dedup AS d WHERE d.queue_id = :queue_id LIMIT :page)
RETURNING job_id;

-- name: failure_paths
-- For each job, list the calls, steps and items among itself and its ancestors. The last column is 1 if the workflow has
-- gone on without the node: its parent has since completed or been removed, or it is optional and a later step has run.
-- each: id int
WITH RECURSIVE reached (job_id, node_id) AS (
    SELECT :id, :id FROM rows
    UNION ALL SELECT reached.job_id, e.parent_id FROM reached CROSS JOIN edges AS e ON e.child_id = reached.node_id
)
SELECT reached.job_id, n.id, CASE WHEN n.traits & FLAG_CALLED <> 0 THEN p.id END, CASE WHEN n.state + 0 >= COMPLETED AND (
    p.id IS NULL OR (p.state + 0 = COMPLETED AND p.finished_at >= n.finished_at) OR (
        SELECT k.id FROM graph_dependencies AS d CROSS JOIN jobs AS k ON k.id = d.step_id
        WHERE d.dependency_id IN (n.id) AND k.traits & FLAG_CLEANUP = 0
        AND (n.state + 0 = COMPLETED OR (SELECT s.optional FROM graph_steps AS s WHERE s.job_id = n.id) <> 0)
        AND (k.started_at IS NOT NULL OR (k.state + 0 > COMPLETED AND k.finish_reason <> REASON_CANCEL_REQUESTED))
        ORDER BY d.dependency_id LIMIT 1
    ) IS NOT NULL
) THEN 1 ELSE 0 END
FROM reached CROSS JOIN jobs AS n ON n.id = reached.node_id
LEFT JOIN edges AS e ON e.child_id = n.id LEFT JOIN jobs AS p ON p.id = e.parent_id
WHERE n.level > 1 AND n.traits & (FLAG_CALLED | FLAG_IN_GRAPH) <> 0;

-- name: unsuccessful_durable_jobs
-- For each job, list the failed or cancelled jobs with checkpoints among itself and the descendants that ended so too.
-- each: id int
WITH RECURSIVE reached (job_id, node_id, traits) AS (
    SELECT j.id, j.id, j.traits FROM rows CROSS JOIN jobs AS j ON j.id = :id WHERE j.state + 0 > COMPLETED
    UNION ALL SELECT reached.job_id, c.id, c.traits FROM reached CROSS JOIN edges AS e ON e.parent_id = reached.node_id
    CROSS JOIN jobs AS c ON c.id = e.child_id WHERE c.state + 0 > COMPLETED
)
SELECT job_id, node_id FROM reached WHERE traits & FLAG_DURABLE <> 0;
