ALTER TABLE jobs ADD COLUMN custom_id text COLLATE "C";
-- next
CREATE UNIQUE INDEX jobs_custom_id ON jobs (queue_id, custom_id) WHERE custom_id IS NOT NULL;
-- next
ALTER TABLE jobs ADD COLUMN keep_completed bigint;
-- next
ALTER TABLE jobs ADD COLUMN keep_failed bigint;
-- next
CREATE INDEX jobs_retention_count ON jobs (queue_id, state, finished_at, id)
WHERE CASE WHEN state = 5 THEN keep_completed WHEN state > 5 THEN keep_failed END > 0 AND pinned = 0;
-- next
-- What the event log still needs from a deleted job. No event after last_event refers to the job.
CREATE TABLE removed_jobs (
    job_id bigint PRIMARY KEY,
    last_event bigint NOT NULL,
    custom_id text COLLATE "C",
    finished_at bigint,
    content_type text COLLATE "C",
    result bytea,
    result_expires_at bigint
);
-- next
CREATE INDEX removed_jobs_old ON removed_jobs (last_event);
-- next
CREATE INDEX removed_results_expiring ON removed_jobs (result_expires_at) WHERE result_expires_at IS NOT NULL;
-- next
ALTER TABLE queues ADD COLUMN rate_strict bigint NOT NULL DEFAULT 0;
-- next
-- The starts that count towards strict rate limits.
ALTER TABLE queues ADD COLUMN recent_starts bytea;
-- next
CREATE INDEX schedulers_of_queue ON schedulers (queue, name) WHERE queue IS NOT NULL;
