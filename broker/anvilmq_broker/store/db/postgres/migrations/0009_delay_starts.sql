-- When run_at was last calculated from the clock, or 0 if an edit set it to an absolute time. NULL if it has not changed
-- since the job was added or this column was created.
ALTER TABLE jobs ADD COLUMN delayed_at bigint;
