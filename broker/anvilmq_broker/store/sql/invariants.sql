-- name: structural_two_active_in_solo_group
-- Detect a group that has two active jobs although it allows only one.
SELECT count(*) FROM (
    SELECT 1 FROM jobs WHERE state = ACTIVE AND solo = 1 GROUP BY queue_id, group_id HAVING count(*) > 1 LIMIT 1
);

-- name: structural_active_without_token
-- Count active jobs that have no lease token and so can never be settled.
SELECT count(*) FROM queues AS q CROSS JOIN jobs AS j WHERE j.queue_id = q.id AND j.state = ACTIVE AND j.token IS NULL;

-- name: structural_edge_without_job
-- Count edges whose child does not exist.
SELECT count(*) FROM edges WHERE NOT EXISTS (SELECT 1 FROM jobs WHERE jobs.id = edges.child_id);

-- name: structural_singleton_without_holder
-- Count singleton keys that no unfinished job holds. They would never be released.
SELECT count(*) FROM receipts
WHERE singleton = 1 AND NOT EXISTS (SELECT 1 FROM jobs WHERE jobs.id = receipts.job_id AND jobs.state < COMPLETED);

-- name: structural_scheduler_without_spec
-- Count schedulers that have no spec.
SELECT count(*) FROM schedulers
WHERE NOT EXISTS (SELECT 1 FROM scheduler_specs WHERE scheduler_specs.scheduler_id = schedulers.id);

-- name: lost_payloads
-- Count jobs that have no payload row.
SELECT count(*) FROM jobs WHERE NOT EXISTS (SELECT 1 FROM job_bodies WHERE job_bodies.job_id = jobs.id);

-- name: derived_counts_differ
-- Count the job counts that disagree with the jobs. The unfolded counts in `rows` replace those in the table.
-- pairs: id int, jobs int
SELECT count(*) FROM (
    SELECT id FROM (
        SELECT id, coalesce(max(unfolded), max(folded)) AS jobs FROM (
            SELECT :id AS id, :jobs AS unfolded, 0 AS folded FROM rows UNION ALL SELECT id, NULL, jobs FROM counts
        ) AS stored GROUP BY id
        UNION ALL SELECT id, -jobs FROM (COUNTED_JOBS) AS counted
    ) AS parts GROUP BY id HAVING sum(jobs) <> 0
) AS wrong;

-- name: derived_waiting_not_queued
-- Count waiting jobs that are missing from the ready queue.
SELECT count(*) FROM jobs WHERE state = WAITING AND ready_at IS NULL AND group_id IS NULL AND traits & FLAG_SUCCESSOR = 0;

-- name: derived_receipt_of_open_job_expires
-- Count receipts that have an expiry time although the job that they created is unfinished.
SELECT count(*) FROM receipts
WHERE expires_at IS NOT NULL AND EXISTS (
    SELECT 1 FROM jobs AS j CROSS JOIN job_bodies AS b ON b.job_id = j.id
    WHERE j.id = receipts.job_id AND j.state < COMPLETED AND j.name = receipts.name AND b.idempotency_key = receipts.key
);

-- name: derived_pending_differs
-- Count parents whose pending count disagrees with their edges and their graph's hold.
SELECT count(*) FROM jobs
WHERE pending <> (SELECT count(*) FROM edges WHERE edges.parent_id = jobs.id AND edges.held = 1)
    + CASE WHEN state = WAITING_CHILDREN AND traits & FLAG_HELD <> 0 THEN 1 ELSE 0 END;

-- name: derived_held_job_without_graph
-- Count held jobs that nothing can release, because their step or their unfinished parent is missing.
SELECT count(*) FROM jobs WHERE state = WAITING_CHILDREN AND traits & FLAG_HELD <> 0 AND (
    (level <= 2 AND NOT EXISTS (SELECT 1 FROM graph_steps WHERE graph_steps.job_id = jobs.id))
    OR (level > 1 AND traits & FLAG_CALLED = 0 AND NOT EXISTS (SELECT 1 FROM edges WHERE edges.child_id = jobs.id AND edges.held = 1))
);

-- name: derived_pinned_without_parent
-- Count jobs that are exempt from retention although no parent, graph, group or slot needs them.
-- They would never be deleted.
WITH RECURSIVE in_slots (id) AS (
    SELECT graph_id FROM slots UNION SELECT e.child_id FROM in_slots CROSS JOIN edges AS e ON e.parent_id = in_slots.id
)
SELECT count(*) FROM jobs
WHERE pinned = 1 AND (state < COMPLETED OR NOT (
    IS_NEEDED OR id IN (SELECT id FROM in_slots) OR coalesce(graph_completed_at, 0) > 0
    OR EXISTS (SELECT 1 FROM old_failures WHERE job_id = jobs.id)
    OR (graph_completed_at IS NOT NULL AND flow_id IN (SELECT flow_id FROM kept_runs))
    OR (graph_completed_at IS NOT NULL AND flow_id IN (
        SELECT r.flow_id FROM jobs AS r WHERE IS_GRAPH_ROOT AND r.state <> COMPLETED
    ))
));

-- name: derived_old_failure_not_failed
-- Count the old failures that have been retried or deleted, but are still listed.
SELECT count(*) FROM old_failures AS o
WHERE NOT EXISTS (SELECT 1 FROM jobs WHERE jobs.id = o.job_id AND jobs.state + 0 = FAILED);

-- name: derived_records_without_job
-- Count the deleted jobs whose logs or checkpoints no pruning pass will delete.
SELECT count(*) FROM (SELECT job_id FROM job_logs UNION SELECT job_id FROM checkpoints) AS owners
WHERE NOT EXISTS (SELECT 1 FROM jobs WHERE jobs.id = owners.job_id)
AND NOT EXISTS (SELECT 1 FROM discarded_jobs AS d WHERE d.job_id = owners.job_id);

-- name: derived_held_by_ended_child
-- Count finished children that still block a parent, except for failures under BLOCK_PARENT.
SELECT count(*) FROM edges INNER JOIN jobs AS c ON c.id = edges.child_id
WHERE edges.held = 1 AND (c.state = COMPLETED OR (c.state > COMPLETED AND edges.policy <> BLOCK_PARENT));

-- name: derived_tick_open_runs
-- Count the records whose number of unfinished runs is wrong.
SELECT count(*) FROM ticks AS t
WHERE t.open_runs <> (SELECT count(*) FROM jobs AS j WHERE j.id = t.job_id AND j.state + 0 < COMPLETED) + (
    SELECT count(*) FROM tick_runs AS l CROSS JOIN jobs AS j ON j.id = l.job_id
    WHERE l.scheduler_id = t.scheduler_id AND l.tick_ms = t.tick_ms AND j.state + 0 < COMPLETED
    AND l.job_id <> coalesce(t.job_id, 0)
);

-- name: derived_history_sizes
-- Return 1 if the total sizes of the histories differ from their rows.
SELECT CASE WHEN
    (SELECT count(*) FROM ticks WHERE is_old = 1) + (SELECT count(*) FROM tick_days WHERE is_old = 1)
        = coalesce((SELECT old_rows FROM tick_histories WHERE scheduler_id = 0), 0)
    AND (SELECT coalesce(sum(job_count), 0) FROM kept_runs)
        = coalesce((SELECT kept_jobs FROM tick_histories WHERE scheduler_id = 0), 0)
THEN 0 ELSE 1 END;
