-- name: set_priorities_and_revisions
-- Save the columns that only UpdateJob changes.
-- rows: id int, priority small, revision int
UPDATE jobs SET priority = :priority, revision = :revision FROM rows WHERE jobs.id = :id;

-- name: set_delay_starts
-- Record when each edited delay began, or 0 if the edit set an absolute time.
-- rows: id int, delayed_at int
UPDATE jobs SET delayed_at = :delayed_at FROM rows WHERE jobs.id = :id;

-- name: set_content_types
-- Replace the content types of jobs. NULL means JSON.
-- rows: job_id int, content_type text
UPDATE job_bodies SET content_type = :content_type FROM rows WHERE job_bodies.job_id = :job_id;

-- name: get_candidates
-- Load the columns that filters need, by job ID.
-- each: id int
SELECT LISTING_COLUMNS
FROM rows CROSS JOIN jobs AS j ON j.id = :id CROSS JOIN job_bodies AS b ON b.job_id = j.id;

-- name: delete_receipts_of_queue
-- Delete a limited number of a queue's receipts.
-- params: queue_id small, page small
DELETE FROM receipts WHERE rowid IN (SELECT r.rowid FROM receipts AS r WHERE r.queue_id = :queue_id LIMIT :page)
RETURNING job_id;

-- name: delete_dedup_of_queue
-- Delete a limited number of a queue's deduplication IDs.
-- params: queue_id small, page small
DELETE FROM dedup
WHERE queue_id = :queue_id AND dedup_id IN (SELECT d.dedup_id FROM dedup AS d WHERE d.queue_id = :queue_id LIMIT :page)
RETURNING job_id;
