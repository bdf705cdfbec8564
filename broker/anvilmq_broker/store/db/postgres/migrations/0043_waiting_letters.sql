-- The dead letters that wait for a later transaction or for disk space, in order. Each is a `Letter`, without the
-- payload, which is still in its failed job.
CREATE TABLE waiting_letters (
    id bigint PRIMARY KEY,
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    letter bytea NOT NULL
);
-- next
CREATE INDEX waiting_letters_of_job ON waiting_letters (job_id);
-- next
-- Timers are read in pages, by time and job number. SQLite's indexes already end with that number.
DROP INDEX jobs_expiring;
-- next
CREATE INDEX jobs_expiring ON jobs (expires_at, id) WHERE expires_at IS NOT NULL AND starts = 0 AND state IN (1, 2, 4);
-- next
DROP INDEX jobs_parked;
-- next
CREATE INDEX jobs_parked ON jobs (run_at, id) WHERE state = 2 AND ready_at IS NULL AND group_id IS NULL;
