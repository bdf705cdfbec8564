-- The deleted jobs whose logs and checkpoints have yet to be deleted. A flow can have more of those than fit in one
-- transaction, so they lose their foreign keys.
CREATE TABLE discarded_jobs (job_id bigint NOT NULL PRIMARY KEY);
-- next
ALTER TABLE job_logs DROP CONSTRAINT job_logs_job_id_fkey;
-- next
ALTER TABLE checkpoints DROP CONSTRAINT checkpoints_job_id_fkey;
-- next
-- Earlier versions kept the row of every obliterated queue.
DELETE FROM queues WHERE obliterated = 1
AND NOT EXISTS (SELECT 1 FROM jobs WHERE queue_id = queues.id)
AND NOT EXISTS (SELECT 1 FROM receipts WHERE queue_id = queues.id)
AND NOT EXISTS (SELECT 1 FROM dedup WHERE queue_id = queues.id)
AND NOT EXISTS (SELECT 1 FROM groups WHERE queue_id = queues.id);
-- next
DELETE FROM counts WHERE NOT EXISTS (SELECT 1 FROM queues WHERE queues.id = counts.id / 16);
-- next
DELETE FROM group_counts WHERE NOT EXISTS (SELECT 1 FROM queues WHERE queues.id = group_counts.id / 16);
