-- name: get_reservations
-- Load the deduplication IDs that have not expired.
-- params: now_ms int
-- rows: queue_id small, dedup_id text
-- returns: ReservationRow
SELECT d.queue_id, d.dedup_id, d.mode, d.job_id, d.job_created_ms, d.ttl_ms, d.expires_at, d.pending_job_id, d.pending_created_ms
FROM rows CROSS JOIN dedup AS d ON d.queue_id = :queue_id AND d.dedup_id = :dedup_id
WHERE coalesce(d.expires_at > :now_ms, true);

-- name: put_reservations
-- Store which job holds each deduplication ID.
-- rows: queue_id small, dedup_id text, mode small, job_id int, job_created_ms int, ttl_ms int, expires_at int?
-- rows: pending_job_id int?, pending_created_ms int?
INSERT INTO dedup (queue_id, dedup_id, mode, job_id, job_created_ms, ttl_ms, expires_at, pending_job_id, pending_created_ms)
SELECT :queue_id, :dedup_id, :mode, :job_id, :job_created_ms, :ttl_ms, :expires_at, :pending_job_id, :pending_created_ms
FROM rows WHERE true
ON CONFLICT (queue_id, dedup_id) DO UPDATE SET
    mode = excluded.mode, job_id = excluded.job_id, job_created_ms = excluded.job_created_ms, ttl_ms = excluded.ttl_ms,
    expires_at = excluded.expires_at, pending_job_id = excluded.pending_job_id, pending_created_ms = excluded.pending_created_ms;

-- name: delete_reservations
-- Release deduplication IDs.
-- rows: queue_id small, dedup_id text
DELETE FROM dedup WHERE rowid IN (
    SELECT d.rowid FROM rows CROSS JOIN dedup AS d ON d.queue_id = :queue_id AND d.dedup_id = :dedup_id
);

-- name: expired_reservations
-- List the deduplication IDs whose window has ended.
-- params: now_ms int, page small
SELECT queue_id, dedup_id FROM dedup WHERE expires_at IS NOT NULL AND expires_at <= :now_ms ORDER BY expires_at LIMIT :page;

-- name: put_duplicate_receipts
-- Store the receipts of adds that matched an existing job by its deduplication ID, replacing expired ones.
-- params: created_ms int
-- rows: queue_id small, name text, key text, job_id int, job_created_ms int, expires_at int?, digest blob
INSERT INTO receipts (queue_id, name, key, singleton, job_id, job_created_ms, digest, created_ms, expires_at)
SELECT :queue_id, :name, :key, 0, :job_id, :job_created_ms, :digest, :created_ms, :expires_at FROM rows WHERE true
ON CONFLICT (queue_id, name, key) DO UPDATE SET
    singleton = 0, job_id = excluded.job_id, job_created_ms = excluded.job_created_ms, digest = excluded.digest,
    created_ms = excluded.created_ms, expires_at = excluded.expires_at, content_hash = NULL;

-- name: export_reservations
-- Export the deduplication IDs.
-- returns: tuples
SELECT queue_id, dedup_id, mode, job_id, job_created_ms, ttl_ms, expires_at, pending_job_id, pending_created_ms
FROM dedup ORDER BY queue_id, dedup_id;

-- name: derived_reservation_without_holder
-- Count the deduplication IDs that have neither an expiry time nor an unfinished job. They would never be released.
SELECT count(*) FROM dedup
WHERE expires_at IS NULL AND NOT EXISTS (SELECT 1 FROM jobs WHERE jobs.id = dedup.job_id AND jobs.state < COMPLETED);

-- name: derived_successor_differs
-- Count the jobs whose successor flag (waiting for a deduplication ID) disagrees with `dedup` or the ready queue.
SELECT count(*) FROM jobs
WHERE (traits & FLAG_SUCCESSOR <> 0) <> (id IN (SELECT pending_job_id FROM dedup WHERE pending_job_id IS NOT NULL))
OR (traits & FLAG_SUCCESSOR <> 0 AND (ready_at IS NOT NULL OR state > DELAYED));
