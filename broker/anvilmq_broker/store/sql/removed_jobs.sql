-- name: remember_removed_jobs
-- Copy the custom IDs of jobs that are about to be deleted, and the small results of those that have a retention count.
-- params: last_event int, max_bytes small
-- each: id int
INSERT INTO removed_jobs (job_id, last_event, custom_id, finished_at, content_type, result)
SELECT
    j.id, :last_event, j.custom_id,
    CASE WHEN j.state = COMPLETED AND j.keep_completed IS NOT NULL AND coalesce(length(r.data), 0) <= :max_bytes THEN j.finished_at END,
    r.content_type, CASE WHEN length(r.data) <= :max_bytes THEN r.data END
FROM rows CROSS JOIN jobs AS j ON j.id = :id LEFT JOIN results AS r ON r.job_id = j.id AND j.keep_completed IS NOT NULL
WHERE true
ON CONFLICT (job_id) DO UPDATE SET last_event = excluded.last_event;

-- name: recent_large_results
-- Select the jobs with a retention count that completed after a given time with a large result, and its size.
-- params: finished_after int, max_bytes small
-- each: id int
SELECT j.id, length(r.data) FROM rows CROSS JOIN results AS r ON r.job_id = :id CROSS JOIN jobs AS j ON j.id = r.job_id
WHERE length(r.data) > :max_bytes AND j.keep_completed IS NOT NULL AND j.finished_at + 0 > :finished_after;

-- name: remember_large_results
-- Copy the large results of jobs that `remember_removed_jobs` has recorded.
-- params: kept_ms int
-- each: id int
UPDATE removed_jobs SET
    finished_at = (SELECT j.finished_at FROM jobs AS j WHERE j.id = removed_jobs.job_id),
    result_expires_at = (SELECT j.finished_at + :kept_ms FROM jobs AS j WHERE j.id = removed_jobs.job_id),
    result = (SELECT r.data FROM results AS r WHERE r.job_id = removed_jobs.job_id)
WHERE job_id IN (SELECT :id FROM rows);

-- name: removed_custom_ids
-- Get the custom IDs of deleted jobs.
-- each: job_id int
SELECT m.job_id, m.custom_id FROM rows CROSS JOIN removed_jobs AS m ON m.job_id = :job_id WHERE m.custom_id IS NOT NULL;

-- name: removed_result
-- Get the result of a deleted job that completed at the given time, if it is still stored.
-- params: id int, finished_at int
SELECT content_type, result FROM removed_jobs WHERE job_id = :id AND finished_at = :finished_at;

-- name: old_removed_jobs
-- List the deleted jobs whose events have all been deleted too.
-- params: next_event int, page small
SELECT job_id FROM removed_jobs WHERE last_event < coalesce((SELECT min(first) FROM events), :next_event)
ORDER BY last_event LIMIT :page;

-- name: oldest_removed_result_sizes
-- Count a sample of the deleted jobs whose events are oldest, and add up the sizes of their results.
-- params: page small
SELECT count(*), CAST(coalesce(sum(size), 0) AS bigint) FROM (
    SELECT length(result) AS size FROM removed_jobs WHERE last_event >= 0 ORDER BY last_event LIMIT :page
) AS checked;

-- name: delete_removed_jobs
-- Forget deleted jobs.
-- rows: job_id int
DELETE FROM removed_jobs WHERE job_id IN (SELECT :job_id FROM rows);

-- name: expired_removed_results
-- List the deleted jobs whose large results have expired.
-- params: now_ms int, page small
SELECT job_id FROM removed_jobs WHERE result_expires_at IS NOT NULL AND result_expires_at <= :now_ms
ORDER BY result_expires_at LIMIT :page;

-- name: delete_removed_results
-- Delete the results of deleted jobs, and keep their custom IDs.
-- rows: job_id int
UPDATE removed_jobs SET finished_at = NULL, content_type = NULL, result = NULL, result_expires_at = NULL
WHERE job_id IN (SELECT :job_id FROM rows);

-- name: export_removed_jobs
-- Export what remains of deleted jobs.
-- returns: tuples
SELECT job_id, last_event, custom_id, finished_at, content_type, result, result_expires_at FROM removed_jobs ORDER BY job_id;
