-- Results are stored on the scheduler so that they outlive its jobs. last_result is a terminal job state, or 0.
ALTER TABLE schedulers ADD COLUMN last_result INTEGER NOT NULL DEFAULT 0;
-- next
ALTER TABLE schedulers ADD COLUMN last_message TEXT NOT NULL DEFAULT '';
-- next
ALTER TABLE schedulers ADD COLUMN last_success_ms INTEGER NOT NULL DEFAULT 0;
-- next
ALTER TABLE schedulers ADD COLUMN consecutive_failures INTEGER NOT NULL DEFAULT 0;
