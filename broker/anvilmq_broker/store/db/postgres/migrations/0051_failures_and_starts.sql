-- The failed jobs that are kept past the default retention. `size` includes the descendants that a job keeps.
CREATE TABLE old_failures (
    job_id bigint NOT NULL PRIMARY KEY,
    queue_id bigint NOT NULL,
    finished_at bigint NOT NULL,
    size bigint NOT NULL
);
-- next
-- Every row meets these conditions. They keep PostgreSQL from finding a job with a skip scan of either index.
CREATE INDEX old_failures_by_age ON old_failures (finished_at, job_id) WHERE finished_at >= 0;
-- next
CREATE INDEX old_failures_of_queue ON old_failures (queue_id, job_id) WHERE size > 0;
-- next
-- The starts since `past_starts` that do not count toward `max_starts`.
ALTER TABLE jobs ADD COLUMN excused_starts bigint NOT NULL DEFAULT 0;
