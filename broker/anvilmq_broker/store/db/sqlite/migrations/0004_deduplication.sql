-- The job's deduplication option, as JSON.
ALTER TABLE jobs ADD COLUMN deduplication TEXT;
-- next
-- A window can outlast its job, so the row stores the whole job ID.
ALTER TABLE dedup ADD COLUMN job_created_ms INTEGER NOT NULL DEFAULT 0;
-- next
ALTER TABLE dedup ADD COLUMN pending_created_ms INTEGER;
-- next
ALTER TABLE dedup ADD COLUMN ttl_ms INTEGER NOT NULL DEFAULT 0;
