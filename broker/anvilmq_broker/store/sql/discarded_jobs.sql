-- name: discard_records
-- Leave the logs and checkpoints of jobs that are being deleted for a pruning pass.
-- each: id int
INSERT INTO discarded_jobs (job_id) SELECT jobs.id FROM (SELECT :id AS id FROM rows) AS jobs
WHERE (SELECT 1 FROM job_logs AS l WHERE l.job_id = jobs.id LIMIT 1) IS NOT NULL
    OR (SELECT 1 FROM checkpoints AS c WHERE c.job_id = jobs.id LIMIT 1) IS NOT NULL;

-- name: first_discarded_jobs
-- List the deleted jobs that still have logs or checkpoints.
-- params: page small
SELECT job_id FROM discarded_jobs WHERE job_id > 0 ORDER BY job_id LIMIT :page;

-- name: delete_discarded_jobs
-- Forget deleted jobs whose logs and checkpoints are gone.
-- each: job_id int
DELETE FROM discarded_jobs WHERE job_id IN (SELECT :job_id FROM rows);

-- name: export_discarded_jobs
-- Export the deleted jobs that still have logs or checkpoints.
SELECT job_id FROM discarded_jobs ORDER BY job_id;
