-- name: storage_counts
-- Count the receipts and get the number of the oldest event.
SELECT (SELECT count(*) FROM receipts), (SELECT min(first) FROM events);
