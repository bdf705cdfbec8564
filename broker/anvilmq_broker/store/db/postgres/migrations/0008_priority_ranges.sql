-- These indexes find the due jobs in a whole range of priorities with one lookup. Priorities below 128 do not need them.
CREATE INDEX jobs_line_by_block ON jobs (queue_id, (priority / 128), ready_at)
WHERE ready_at IS NOT NULL AND priority >= 128;
-- next
CREATE INDEX jobs_line_by_region ON jobs (queue_id, (priority / 16384), ready_at, ready_seq)
WHERE ready_at IS NOT NULL AND priority >= 128;
