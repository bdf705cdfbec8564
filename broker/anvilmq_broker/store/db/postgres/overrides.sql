-- name: claim_followers
-- PostgreSQL cannot use an index for a correlated IN.
-- params: queue_id small, depth small
-- each: group_id text
SELECT DELIVERY_COLUMNS, CASE WHEN length(b.data) <= 32768 THEN b.data END
FROM rows CROSS JOIN LATERAL (
    SELECT m.id FROM jobs AS m WHERE m.queue_id = :queue_id AND m.group_id = :group_id AND GROUP_HEAD
    ORDER BY m.order_key, m.id LIMIT :depth OFFSET 1
) AS f JOIN jobs AS j ON j.id = f.id
JOIN job_bodies AS b ON b.job_id = j.id LEFT JOIN job_progress AS p ON p.job_id = j.id;

-- name: put_receipts
-- PostgreSQL has no REPLACE statement.
-- params: created_ms int
-- rows: queue_id small, name text, key text, singleton small, job_id int, digest blob
INSERT INTO receipts (queue_id, name, key, singleton, job_id, job_created_ms, digest, created_ms)
SELECT :queue_id, :name, :key, :singleton, :job_id, :created_ms, :digest, :created_ms FROM rows
ON CONFLICT (queue_id, name, key) DO UPDATE SET
    singleton = excluded.singleton, job_id = excluded.job_id, job_created_ms = excluded.job_created_ms,
    digest = excluded.digest, created_ms = excluded.created_ms, expires_at = NULL, content_hash = NULL;

-- name: insert_scheduler
-- Takes the ID from a transactional counter, as SQLite's AUTOINCREMENT does.
-- params: uid text, name text, now_ms int
WITH counter AS (
    UPDATE anvilmq_schema SET last_scheduler_id = last_scheduler_id + 1 WHERE id = 1 RETURNING last_scheduler_id
)
INSERT INTO schedulers (id, uid, name, anchor_ms, created_ms, updated_ms)
SELECT last_scheduler_id, :uid, :name, :now_ms, :now_ms, :now_ms FROM counter
RETURNING id;

-- name: begin_batch
-- Also counts batches, which detects a database that was restored under the broker. The write locks the row, so a
-- takeover waits for the batch. It reports by violating the epoch's constraint, which needs no round trip of its own.
-- params: epoch int, seq int
UPDATE engine SET epoch = CASE WHEN epoch = :epoch AND seq = :seq THEN epoch END, seq = seq + 1 WHERE id = 1;

-- name: find_checkpoints
-- Get checkpoints by kind and name. OFFSET keeps the planner from searching by kind alone.
-- rows: job_id int, kind small, name text
SELECT
    c.job_id, c.at_ms, c.position, c.kind, c.name, c.status, c.due_at, c.value, c.content_type, c.signal, c.details,
    k.id, k.created_ms, k.finished_at
FROM rows CROSS JOIN LATERAL (
    SELECT s.job_id, s.at_ms, s.position, s.kind, s.name, s.status, s.due_at, s.value, s.content_type, s.signal, s.details,
        s.child_id
    FROM checkpoints AS s WHERE s.job_id = :job_id AND s.kind = :kind AND s.name = :name OFFSET 0
) AS c LEFT JOIN jobs AS k ON k.id = c.child_id;

-- name: get_checkpoints
-- Get the checkpoints of several jobs, from the given kind upward. OFFSET keeps the planner from searching by kind alone.
-- params: first_kind small, finished_calls small
-- each: job_id int
SELECT
    c.job_id, c.at_ms, c.position, c.kind, c.name, c.status, c.due_at, c.value, c.content_type, c.signal, c.details,
    k.id, k.created_ms, k.finished_at
FROM rows CROSS JOIN LATERAL (
    SELECT s.job_id, s.at_ms, s.position, s.kind, s.name, s.status, s.due_at, s.value, s.content_type, s.signal, s.details,
        s.child_id
    FROM checkpoints AS s WHERE s.job_id = :job_id AND s.kind >= :first_kind OFFSET 0
) AS c LEFT JOIN jobs AS k ON k.id = c.child_id WHERE :finished_calls = 1 OR k.finished_at IS NULL;
