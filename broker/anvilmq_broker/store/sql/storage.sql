-- name: oldest_event_number
-- Get the number of the oldest event.
SELECT min(first) FROM events;

-- name: skip_receipts
-- Get the key of the receipt that is `distance` rows past a key, if there is one.
-- params: queue_id small, name text, key text, distance small
SELECT queue_id, name, key FROM receipts WHERE (queue_id, name, key) >= (:queue_id, :name, :key)
ORDER BY queue_id, name, key LIMIT 1 OFFSET :distance;

-- name: count_receipts_from
-- Count the receipts from a key onwards, after `skip_receipts` has shown that few remain.
-- params: queue_id small, name text, key text
SELECT count(*) FROM receipts WHERE (queue_id, name, key) >= (:queue_id, :name, :key);

-- name: get_lost_writes
-- Get the record of the last time that the database lost committed batches.
SELECT value FROM meta WHERE key = 'lost_writes';

-- name: get_restore_hold
-- Get the time at which a restore put the broker on hold.
SELECT value FROM meta WHERE key = 'restore_hold';

-- name: set_restore_hold
-- Put the broker on hold, unless it already is.
-- params: value text
INSERT INTO meta (key, value) VALUES ('restore_hold', :value) ON CONFLICT (key) DO NOTHING;

-- name: clear_restore_hold
-- End the hold.
DELETE FROM meta WHERE key = 'restore_hold';

-- name: restart_held_expiries
-- Restart the relative time limits that began during a restore's hold.
-- params: held_at_ms int, now_ms int
UPDATE jobs SET expires_at = expires_at + :now_ms - coalesce(expiry_started_at, created_ms), expiry_started_at = :now_ms
WHERE expires_at IS NOT NULL AND starts = 0 AND state IN (WAITING, DELAYED, WAITING_CHILDREN)
AND traits & (FLAG_DATED | FLAG_RELATIVE_EXPIRY) <> FLAG_DATED
AND coalesce(expiry_started_at, created_ms) BETWEEN :held_at_ms AND :now_ms;
