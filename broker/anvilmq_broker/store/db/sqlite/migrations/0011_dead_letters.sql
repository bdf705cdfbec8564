-- The queue and name of the follow-up job that is added when a job fails permanently. Both are empty if there is none.
ALTER TABLE queues ADD COLUMN dead_letter_queue TEXT NOT NULL DEFAULT '';
-- next
ALTER TABLE queues ADD COLUMN dead_letter_job TEXT NOT NULL DEFAULT '';
