-- Finds retrying jobs, and orders finished jobs by finish time. It leaves out the completed jobs that jobs_retention_queue
-- already orders, so an ordinary job never enters it.
CREATE INDEX jobs_by_finish ON jobs (queue_id, state, finished_at, id)
WHERE (state IN (1, 2) AND starts > 0) OR state > 5 OR (state = 5 AND (pinned = 1 OR prune_at IS NOT NULL));
