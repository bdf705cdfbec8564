-- name: set_failed_jobs
-- Mark new follow-up jobs with the jobs that caused them.
-- rows: job_id int, failed_job blob
UPDATE job_bodies SET failed_job = :failed_job FROM rows WHERE job_bodies.job_id = :job_id;

-- name: get_failed_jobs
-- Select the follow-up jobs among the given jobs, each with the job that caused it.
-- each: job_id int
SELECT job_id, failed_job FROM job_bodies WHERE job_id IN (SELECT :job_id FROM rows) AND failed_job IS NOT NULL;
