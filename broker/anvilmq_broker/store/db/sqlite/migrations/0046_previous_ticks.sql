-- The tick before a scheduled job's own, and its date. They are NULL if there is none, or an earlier release created the job.
ALTER TABLE jobs ADD COLUMN previous_tick_ms INTEGER;
-- next
ALTER TABLE jobs ADD COLUMN previous_tick_date TEXT;
-- next
-- The values of $(run.previousTime) and $(run.previousDate), which nested templates and Run again need later.
ALTER TABLE flows ADD COLUMN previous_time TEXT;
-- next
ALTER TABLE flows ADD COLUMN previous_date TEXT;
