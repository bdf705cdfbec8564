-- name: oldest_event_number
-- Get the number of the oldest event.
-- returns: value
SELECT min(first) FROM events;

-- name: skip_receipts
-- Get the key of the receipt that is `distance` rows past a key, if there is one.
-- params: queue_id small, name text, key text, distance small
SELECT queue_id, name, key FROM receipts WHERE (queue_id, name, key) >= (:queue_id, :name, :key)
ORDER BY queue_id, name, key LIMIT 1 OFFSET :distance;

-- name: count_receipts_from
-- Count the receipts from a key onwards, after `skip_receipts` has shown that few remain.
-- params: queue_id small, name text, key text
-- returns: value
SELECT count(*) FROM receipts WHERE (queue_id, name, key) >= (:queue_id, :name, :key);

-- name: get_lost_writes
-- Get the record of the last time that the database lost committed batches.
-- returns: value?
SELECT value FROM meta WHERE key = 'lost_writes';

-- name: get_restore_hold
-- Get the time at which a restore put the broker on hold.
-- returns: value?
SELECT value FROM meta WHERE key = 'restore_hold';

-- name: set_restore_hold
-- Put the broker on hold, unless it already is.
-- params: value text
INSERT INTO meta (key, value) VALUES ('restore_hold', :value) ON CONFLICT (key) DO NOTHING;

-- name: clear_restore_hold
-- End the hold.
DELETE FROM meta WHERE key = 'restore_hold';

-- name: held_expiries
-- List a page of the jobs whose relative time limits began during a restore's hold.
-- params: from_ms int, held_at_ms int, resumed_at_ms int, page small
SELECT expires_at, id FROM jobs INDEXED BY jobs_expiring
WHERE CAN_EXPIRE AND expires_at >= :from_ms AND traits & (FLAG_DATED | FLAG_RELATIVE_EXPIRY) <> FLAG_DATED
AND coalesce(expiry_started_at, created_ms) >= :held_at_ms AND coalesce(expiry_started_at, created_ms) < :resumed_at_ms
ORDER BY expires_at LIMIT :page;

-- name: restart_held_expiries
-- Restart those time limits.
-- params: resumed_at_ms int
-- each: id int
UPDATE jobs SET
    expires_at = expires_at + :resumed_at_ms - coalesce(expiry_started_at, created_ms), expiry_started_at = :resumed_at_ms
WHERE id IN (SELECT :id FROM rows);
