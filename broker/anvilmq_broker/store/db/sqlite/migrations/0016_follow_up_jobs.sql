ALTER TABLE queues ADD COLUMN dead_letter_expired INTEGER NOT NULL DEFAULT 0;
-- next
-- The job whose failure caused this follow-up job. It is empty if only the follow-up job's headers describe that job.
ALTER TABLE job_bodies ADD COLUMN failed_job BLOB;
-- next
UPDATE job_bodies SET failed_job = x'' WHERE instr(headers, CAST('anvilmq-failed-id' AS BLOB)) > 0;
-- next
-- Outcome 5 is a release.
UPDATE attempts SET error_type = 'NoHandler' WHERE outcome = 5 AND instr(error_message, 'no handler') > 0;
