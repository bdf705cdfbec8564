-- name: find_custom_ids
-- Find the jobs that have these custom IDs.
-- rows: queue_id small, custom_id text
SELECT j.queue_id, j.custom_id, j.id, j.created_ms, j.state, j.finished_at, j.prune_at
FROM rows CROSS JOIN jobs AS j ON j.queue_id = :queue_id AND j.custom_id = :custom_id AND j.custom_id IS NOT NULL;

-- name: release_custom_ids
-- Take the custom IDs away from finished jobs that are about to be pruned.
-- each: id int
UPDATE jobs SET custom_id = NULL WHERE id IN (SELECT :id FROM rows);
