-- A job is blocked only while blocked_token is its lease token, so ending an attempt needs no write here.
ALTER TABLE job_progress ADD COLUMN blocked_token TEXT;
-- next
ALTER TABLE job_progress ADD COLUMN blocked_reason TEXT;
-- next
ALTER TABLE job_progress ADD COLUMN blocked_message TEXT;
-- next
ALTER TABLE job_progress ADD COLUMN blocked_since INTEGER;
-- next
CREATE INDEX job_progress_blocked ON job_progress (job_id) WHERE blocked_token IS NOT NULL;
-- next
-- expected_tick is the first tick since the last success. The scheduler is overdue overdue_after_ms later.
ALTER TABLE schedulers ADD COLUMN expected_tick INTEGER;
-- next
ALTER TABLE schedulers ADD COLUMN overdue_after_ms INTEGER NOT NULL DEFAULT 86400000;
-- next
UPDATE schedulers SET expected_tick = next_tick;
