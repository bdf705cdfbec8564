-- name: get_receipt
-- Get the receipt for one key.
-- params: queue_id small, name text, key text
-- returns: ReceiptRow
SELECT queue_id, name, key, singleton, job_id, job_created_ms, digest, created_ms, expires_at FROM receipts
WHERE queue_id = :queue_id AND name = :name AND key = :key;

-- name: get_receipts
-- Get the receipts for several keys.
-- rows: queue_id small, name text, key text
-- returns: ReceiptRow
SELECT r.queue_id, r.name, r.key, r.singleton, r.job_id, r.job_created_ms, r.digest, r.created_ms, r.expires_at
FROM rows CROSS JOIN receipts AS r
WHERE r.queue_id = :queue_id AND r.name = :name AND r.key = :key;

-- name: put_receipts
-- Store the receipts of new jobs, replacing expired ones.
-- params: created_ms int
-- rows: queue_id small, name text, key text, singleton small, job_id int, digest blob
REPLACE INTO receipts (queue_id, name, key, singleton, job_id, job_created_ms, digest, created_ms)
SELECT :queue_id, :name, :key, :singleton, :job_id, :created_ms, :digest, :created_ms FROM rows WHERE true;

-- name: clear_receipt_expiries
-- Clear the expiry times of receipts, except for keys that now belong to another job.
-- rows: queue_id small, name text, key text, job_id int
UPDATE receipts SET expires_at = NULL WHERE rowid IN (
    SELECT r.rowid FROM rows CROSS JOIN receipts AS r
    ON r.queue_id = :queue_id AND r.name = :name AND r.key = :key AND r.job_id = :job_id
);

-- name: reacquire_keys
-- Reacquire singleton keys for retries, replacing expired receipts.
-- params: created_ms int, digest blob
-- rows: queue_id small, name text, key text, job_id int, job_created_ms int
INSERT INTO receipts (queue_id, name, key, singleton, job_id, job_created_ms, digest, created_ms)
SELECT :queue_id, :name, :key, 1, :job_id, :job_created_ms, :digest, :created_ms FROM rows WHERE true
ON CONFLICT (queue_id, name, key) DO UPDATE SET
    singleton = 1, job_id = excluded.job_id, job_created_ms = excluded.job_created_ms, digest = excluded.digest,
    created_ms = excluded.created_ms, expires_at = NULL, content_hash = NULL;

-- name: set_receipt_expiries
-- Set the receipt expiry times of jobs that have just finished.
-- params: now_ms int
-- rows: queue_id small, name text, key text, job_id int
UPDATE receipts SET expires_at = :now_ms + (SELECT receipt_ttl_ms FROM jobs WHERE jobs.id = receipts.job_id)
WHERE rowid IN (
    SELECT r.rowid FROM rows CROSS JOIN receipts AS r
    ON r.queue_id = :queue_id AND r.name = :name AND r.key = :key AND r.job_id = :job_id
);

-- name: free_receipt
-- Release a key, unless it now belongs to another job.
-- params: queue_id small, name text, key text, job_id int
DELETE FROM receipts WHERE queue_id = :queue_id AND name = :name AND key = :key AND job_id = :job_id;

-- name: free_receipts
-- Release the keys of singleton jobs that have just finished.
-- rows: queue_id small, name text, key text, job_id int
DELETE FROM receipts WHERE rowid IN (
    SELECT r.rowid FROM rows CROSS JOIN receipts AS r
    ON r.queue_id = :queue_id AND r.name = :name AND r.key = :key AND r.job_id = :job_id
);

-- name: list_receipts
-- Get a page of a queue's live receipts, ordered by job name and key.
-- params: queue_id small, after_name text, after_key text, now_ms int, page small
-- returns: ReceiptRow
SELECT queue_id, name, key, singleton, job_id, job_created_ms, digest, created_ms, expires_at FROM receipts
WHERE queue_id = :queue_id AND (name, key) > (:after_name, :after_key) AND (expires_at IS NULL OR expires_at > :now_ms)
ORDER BY name, key LIMIT :page;

-- name: list_receipts_of_name
-- Get a page of the live receipts for one job name, within a range of keys.
-- params: queue_id small, name text, after_key text, from_key text, below_key text, now_ms int, page small
-- returns: ReceiptRow
SELECT queue_id, name, key, singleton, job_id, job_created_ms, digest, created_ms, expires_at FROM receipts
WHERE queue_id = :queue_id AND name = :name AND key > :after_key AND key >= :from_key AND key < :below_key
AND (expires_at IS NULL OR expires_at > :now_ms)
ORDER BY key LIMIT :page;
