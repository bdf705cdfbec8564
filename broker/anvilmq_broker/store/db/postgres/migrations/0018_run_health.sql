-- A job is blocked only while blocked_token is its lease token, so ending an attempt needs no write here.
ALTER TABLE job_progress ADD COLUMN blocked_token text COLLATE "C";
-- next
ALTER TABLE job_progress ADD COLUMN blocked_reason text COLLATE "C";
-- next
ALTER TABLE job_progress ADD COLUMN blocked_message text COLLATE "C";
-- next
ALTER TABLE job_progress ADD COLUMN blocked_since bigint;
-- next
CREATE INDEX job_progress_blocked ON job_progress (job_id) WHERE blocked_token IS NOT NULL;
-- next
-- expected_tick is the first tick since the last success. The scheduler is overdue overdue_after_ms later.
ALTER TABLE schedulers ADD COLUMN expected_tick bigint;
-- next
ALTER TABLE schedulers ADD COLUMN overdue_after_ms bigint NOT NULL DEFAULT 86400000;
-- next
UPDATE schedulers SET expected_tick = next_tick;
