-- name: checkpoint_usage
-- Get each job's lease tokens and flags, with the number and size of its checkpoints apart from signals and messages.
-- each: id int
-- returns: CheckpointUsageRow
SELECT
    j.id, j.created_ms, j.queue_id, j.token, j.last_token, j.traits, count(c.size) AS entries,
    CAST(coalesce(sum(c.size), 0) AS bigint) AS total_size, coalesce(max(c.position) + 1, 0) AS next_position
FROM jobs AS j LEFT JOIN checkpoints AS c ON c.job_id = j.id AND c.kind + 0 NOT IN (KIND_SIGNAL, KIND_MESSAGE)
WHERE j.id IN (SELECT :id FROM rows) GROUP BY j.id;

-- name: find_checkpoints
-- Get checkpoints by kind and name.
-- rows: job_id int, kind small, name text
-- returns: CheckpointRow
SELECT
    c.job_id, c.at_ms, c.position, c.kind, c.name, c.status, c.due_at, c.value, c.content_type, c.signal, c.details,
    k.id AS child_id, k.created_ms AS child_created_ms, k.finished_at AS child_finished_at
FROM rows CROSS JOIN checkpoints AS c ON c.job_id = :job_id AND c.kind = :kind AND c.name = :name
LEFT JOIN jobs AS k ON k.id = c.child_id;

-- name: get_checkpoints
-- Get the checkpoints of several jobs, from the given kind upward.
-- params: first_kind small, finished_calls small
-- each: job_id int
-- returns: CheckpointRow
SELECT
    c.job_id, c.at_ms, c.position, c.kind, c.name, c.status, c.due_at, c.value, c.content_type, c.signal, c.details,
    k.id AS child_id, k.created_ms AS child_created_ms, k.finished_at AS child_finished_at
FROM rows CROSS JOIN checkpoints AS c ON c.job_id = :job_id AND c.kind >= :first_kind
LEFT JOIN jobs AS k ON k.id = c.child_id WHERE :finished_calls = 1 OR k.finished_at IS NULL;

-- name: put_checkpoints
-- Store new checkpoints, and change existing ones.
-- rows: job_id int, kind small, name text, position small, status small, size small, at_ms int, due_at int?, signal text?
-- rows: child_id int?, content_type text?, value blob, details blob?
INSERT INTO checkpoints (job_id, kind, name, position, status, size, at_ms, due_at, signal, child_id, content_type, value, details)
SELECT :job_id, :kind, :name, :position, :status, :size, :at_ms, :due_at, :signal, :child_id, :content_type, :value, :details
FROM rows WHERE true
ON CONFLICT (job_id, kind, name) DO UPDATE SET
    status = excluded.status, size = excluded.size, at_ms = excluded.at_ms, due_at = excluded.due_at,
    signal = excluded.signal, value = excluded.value, details = excluded.details;

-- name: remove_checkpoints
-- Delete checkpoints by kind and name.
-- params: job_id int, kind small, name text
DELETE FROM checkpoints WHERE job_id = :job_id AND kind = :kind AND name = :name;

-- name: set_durable_flags
-- Record that jobs have checkpoints, which claims must then load, or that they compensate.
-- params: flags small
-- each: id int
UPDATE jobs SET traits = traits | :flags WHERE id IN (SELECT :id FROM rows);

-- name: checkpoint_sizes
-- Get the number and size of each job's checkpoints, including signals.
-- each: job_id int
-- not null: total_size
SELECT job_id, count(*), CAST(sum(size) AS bigint) AS total_size
FROM checkpoints WHERE job_id IN (SELECT :job_id FROM rows) GROUP BY job_id;

-- name: jobs_with_input
-- List those of the jobs that have a signal or a message.
-- each: job_id int
SELECT :job_id FROM rows
WHERE (SELECT 1 FROM checkpoints AS c WHERE c.job_id = :job_id AND c.kind = KIND_SIGNAL LIMIT 1) IS NOT NULL
    OR (SELECT 1 FROM checkpoints AS c WHERE c.job_id = :job_id AND c.kind = KIND_MESSAGE LIMIT 1) IS NOT NULL;

-- name: unfinished_calls
-- Count the called jobs that each of these jobs is still waiting for.
-- each: job_id int
SELECT :job_id, (
    SELECT count(*) FROM checkpoints AS c CROSS JOIN jobs AS k ON k.id = c.child_id
    WHERE c.job_id = :job_id AND c.kind + 0 = KIND_CALL AND k.state + 0 < COMPLETED
) FROM rows;

-- name: call_results
-- Get the results of the completed jobs that these jobs called, unless they are larger than the limit.
-- params: max_bytes small
-- each: job_id int
SELECT c.job_id, c.name, r.data, r.content_type
FROM rows CROSS JOIN checkpoints AS c ON c.job_id = :job_id AND c.kind + 0 = KIND_CALL
CROSS JOIN jobs AS k ON k.id = c.child_id LEFT JOIN results AS r ON r.job_id = k.id
WHERE k.state + 0 = COMPLETED AND coalesce(length(r.data), 0) <= :max_bytes;

-- name: callers_of
-- List the jobs that called these children.
-- each: child_id int
SELECT c.job_id FROM rows CROSS JOIN checkpoints AS c ON c.child_id = :child_id AND c.child_id IS NOT NULL;

-- name: delete_checkpoints
-- Delete the checkpoints and signals of jobs.
-- each: job_id int
DELETE FROM checkpoints WHERE job_id IN (SELECT :job_id FROM rows);

-- name: export_checkpoints
-- Export all checkpoints.
-- returns: tuples
SELECT job_id, kind, name, position, status, size, at_ms, due_at, signal, child_id, content_type, value, details
FROM checkpoints ORDER BY job_id, kind, name;
