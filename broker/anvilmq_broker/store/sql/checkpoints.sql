-- name: checkpoint_usage
-- Get each job's lease token and flags, with the number and size of its checkpoints apart from signals.
-- each: id int
SELECT j.id, j.created_ms, j.queue_id, j.token, j.traits, count(c.size), CAST(coalesce(sum(c.size), 0) AS bigint)
FROM jobs AS j LEFT JOIN checkpoints AS c ON c.job_id = j.id AND c.kind < KIND_SIGNAL
WHERE j.id IN (SELECT :id FROM rows) GROUP BY j.id;

-- name: saved_steps
-- Select the steps that have already been saved.
-- rows: job_id int, name text
SELECT c.job_id, c.name
FROM rows CROSS JOIN checkpoints AS c ON c.job_id = :job_id AND c.kind = KIND_STEP AND c.name = :name;

-- name: insert_checkpoints
-- Store new checkpoints.
-- params: at_ms int
-- rows: job_id int, kind small, name text, position small, status small, size small, due_at int, signal text, child_id int
-- rows: content_type text, value blob
INSERT INTO checkpoints (job_id, kind, name, position, status, size, at_ms, due_at, signal, child_id, content_type, value)
SELECT :job_id, :kind, :name, :position, :status, :size, :at_ms, :due_at, :signal, :child_id, :content_type, :value
FROM rows WHERE true;

-- name: mark_durable
-- Record that jobs have checkpoints, which claims must then load.
-- each: id int
UPDATE jobs SET traits = traits | FLAG_DURABLE WHERE id IN (SELECT :id FROM rows);

-- name: get_checkpoints
-- Get the checkpoints of several jobs, from the given kind upward. A call is pending while its child is unfinished.
-- params: first_kind small
-- each: job_id int
SELECT
    c.job_id, c.at_ms, c.position, c.kind, c.name, CASE WHEN k.state + 0 < COMPLETED THEN WAIT_PENDING ELSE c.status END,
    c.due_at, c.value, c.content_type, c.signal, k.id, k.created_ms
FROM rows CROSS JOIN checkpoints AS c ON c.job_id = :job_id AND c.kind >= :first_kind
LEFT JOIN jobs AS k ON k.id = c.child_id;

-- name: checkpoint_sizes
-- Get the number and size of each job's checkpoints, including signals.
-- each: job_id int
SELECT job_id, count(*), CAST(sum(size) AS bigint) FROM checkpoints WHERE job_id IN (SELECT :job_id FROM rows) GROUP BY job_id;

-- name: end_waits
-- Record how waits ended.
-- rows: job_id int, kind small, name text, status small
UPDATE checkpoints SET status = :status FROM rows
WHERE checkpoints.job_id = :job_id AND checkpoints.kind = :kind AND checkpoints.name = :name;

-- name: callers_of
-- List the jobs that called these children.
-- each: child_id int
SELECT c.job_id FROM rows CROSS JOIN checkpoints AS c ON c.child_id = :child_id AND c.child_id IS NOT NULL;

-- name: delete_checkpoints
-- Delete a job's checkpoints and signals.
-- params: job_id int
DELETE FROM checkpoints WHERE job_id = :job_id;

-- name: rewind_waits
-- After the clock is set back, shift the sleeps and timeouts that began in what is now the future.
-- params: back_ms int, now_ms int
UPDATE checkpoints SET at_ms = at_ms - :back_ms, due_at = due_at - :back_ms WHERE at_ms > :now_ms;

-- name: export_checkpoints
-- Export all checkpoints.
SELECT job_id, kind, name, position, status, size, at_ms, due_at, signal, child_id, content_type, value
FROM checkpoints ORDER BY job_id, kind, name;
