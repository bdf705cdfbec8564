-- The time that a template's run is for, and the time zone of its date.
ALTER TABLE flows ADD COLUMN run_time_ms bigint;
-- next
ALTER TABLE flows ADD COLUMN time_zone text COLLATE "C";
-- next
-- The number of a scheduler's runs that have failed, and the latest one.
ALTER TABLE schedulers ADD COLUMN failed_count bigint;
-- next
ALTER TABLE schedulers ADD COLUMN failed_job_id text COLLATE "C";
-- next
ALTER TABLE schedulers ADD COLUMN failed_ms bigint;
-- next
-- The same for its backfills.
ALTER TABLE schedulers ADD COLUMN backfill_failed_count bigint;
-- next
ALTER TABLE schedulers ADD COLUMN backfill_failed_job_id text COLLATE "C";
-- next
ALTER TABLE schedulers ADD COLUMN backfill_failed_ms bigint;
