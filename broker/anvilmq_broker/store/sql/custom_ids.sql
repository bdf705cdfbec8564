-- name: find_custom_ids
-- Find the jobs that have these custom IDs.
-- rows: queue_id small, custom_id text
-- returns: CustomIdRow
-- not null: custom_id
SELECT j.queue_id, j.custom_id, j.id, j.created_ms, j.state, j.finished_at, j.prune_at, j.flow_id
FROM rows CROSS JOIN jobs AS j ON j.queue_id = :queue_id AND j.custom_id = :custom_id
    AND j.custom_id IS NOT NULL AND j.custom_id_freed_at IS NULL;

-- name: release_custom_ids
-- Take the custom IDs away from finished jobs that are about to be pruned.
-- each: id int
UPDATE jobs SET custom_id = NULL WHERE id IN (SELECT :id FROM rows);

-- name: retained_jobs
-- Get the reasons for which each of these jobs is stored, if it has finished.
-- `is_kept` means that a pruning pass would have deleted the job, but for `kept_jobs`. `needing_parent` is the parent
-- that the job must outlast (rule 1.12).
-- each: id int
-- returns: RetainedJobRow
-- not null: finished_at
SELECT id AS number, queue_id, state, finished_at, prune_at, pinned AS is_pinned, graph_completed_at IS NOT NULL AS is_kept,
    HALTS_GROUP AS halts_group,
    CASE WHEN PARENT_NEEDS_JOB THEN (SELECT e.parent_id FROM edges AS e WHERE e.child_id = jobs.id) END AS needing_parent
FROM jobs WHERE id IN (SELECT :id FROM rows) AND finished_at + 0 IS NOT NULL;

-- name: free_custom_ids
-- Let other jobs use the custom IDs of these jobs, which remain stored.
-- params: now_ms int
-- each: id int
UPDATE jobs SET custom_id_freed_at = :now_ms WHERE id IN (SELECT :id FROM rows);

-- name: hold_custom_ids
-- Make these jobs the holders of their custom IDs again.
-- each: id int
UPDATE jobs SET custom_id_freed_at = NULL WHERE id IN (SELECT :id FROM rows);

-- name: freed_custom_ids
-- Select the given jobs that have given up their custom IDs.
-- each: id int
SELECT id FROM jobs WHERE id IN (SELECT :id FROM rows) AND custom_id_freed_at + 0 IS NOT NULL;
