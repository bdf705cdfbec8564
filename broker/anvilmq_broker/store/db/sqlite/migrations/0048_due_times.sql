-- Lets a listing find the delayed jobs that are due, or those that are not, without reading the others.
-- It also has the waiting jobs that jobs_line does not show as due. `+ 0` keeps other statements from choosing it.
CREATE INDEX jobs_by_run_at ON jobs (queue_id, state, run_at)
WHERE state + 0 = 2 OR (state + 0 = 1 AND (ready_at IS NULL OR ready_at > run_at));
