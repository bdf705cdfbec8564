-- The deleted jobs whose logs and checkpoints have yet to be deleted. A flow can have more of those than fit in one
-- transaction, so they lose their foreign keys.
CREATE TABLE discarded_jobs (job_id bigint NOT NULL PRIMARY KEY);
-- next
ALTER TABLE job_logs DROP CONSTRAINT job_logs_job_id_fkey;
-- next
ALTER TABLE checkpoints DROP CONSTRAINT checkpoints_job_id_fkey;
