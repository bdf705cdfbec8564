-- The value of $(run.date) for a scheduled job. It is NULL if an earlier release created the job.
ALTER TABLE jobs ADD COLUMN tick_date text COLLATE "C";
-- next
-- 1 if someone started the job's run with other data or parameters than those of its scheduler.
ALTER TABLE jobs ADD COLUMN has_other_inputs bigint;
