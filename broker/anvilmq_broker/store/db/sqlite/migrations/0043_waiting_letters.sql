-- The dead letters that wait for a later transaction or for disk space, in order. Each is a `Letter`, without the
-- payload, which is still in its failed job.
CREATE TABLE waiting_letters (
    id INTEGER PRIMARY KEY,
    job_id INTEGER NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    letter BLOB NOT NULL
) STRICT;
-- next
CREATE INDEX waiting_letters_of_job ON waiting_letters (job_id);
