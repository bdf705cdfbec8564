-- name: waiting_since
-- For each queue and its first buckets, get the ready times of the two candidates for the longest wait: the first job
-- moved to the front, and the first of the others. Recursion is cheaper than one statement per bucket.
-- levels: priority, region
-- params: max_buckets small
-- each: queue_id small
WITH RECURSIVE reached (queue_id, bucket, step) AS (
    SELECT queue_id, (
        SELECT BUCKET FROM jobs INDEXED BY BUCKET_INDEX
        WHERE queue_id = q.queue_id AND IS_INDEXED ORDER BY BUCKET, ready_at LIMIT 1
    ), 1 FROM (SELECT :queue_id AS queue_id FROM rows) AS q
    UNION ALL
    SELECT queue_id, (
        SELECT BUCKET FROM jobs INDEXED BY BUCKET_INDEX
        WHERE queue_id = reached.queue_id AND IS_INDEXED AND BUCKET > reached.bucket
        ORDER BY BUCKET, ready_at LIMIT 1
    ), step + 1 FROM reached WHERE bucket IS NOT NULL AND step < :max_buckets
)
SELECT
    queue_id,
    step,
    (
        SELECT run_at FROM jobs INDEXED BY BUCKET_INDEX
        WHERE queue_id = reached.queue_id AND IS_INDEXED AND BUCKET = reached.bucket
        AND ready_at = 0 ORDER BY ready_seq DESC LIMIT 1
    ),
    (
        SELECT run_at FROM jobs INDEXED BY BUCKET_INDEX
        WHERE queue_id = reached.queue_id AND IS_INDEXED AND BUCKET = reached.bucket
        AND ready_at > 0 ORDER BY ready_at, ready_seq LIMIT 1
    )
FROM reached WHERE bucket IS NOT NULL;

-- name: count_due
-- List the buckets in use between two bounds, each with the number of due jobs in the buckets before it. The list ends
-- with a bucket that is NULL or out of bounds, or once that number reaches a limit.
-- levels: priority, block, region
-- params: queue_id small, above small, below small, now_ms int, max_rows small
WITH RECURSIVE reached (bucket, due) AS (
    SELECT (
        SELECT BUCKET FROM jobs INDEXED BY BUCKET_INDEX
        WHERE queue_id = :queue_id AND IS_INDEXED AND BUCKET > :above
        ORDER BY BUCKET, ready_at LIMIT 1
    ), CAST(0 AS BIGINT)
    UNION ALL
    SELECT (
        SELECT BUCKET FROM jobs INDEXED BY BUCKET_INDEX
        WHERE queue_id = :queue_id AND IS_INDEXED AND BUCKET > reached.bucket
        ORDER BY BUCKET, ready_at LIMIT 1
    ), due + (
        SELECT count(*) FROM (
            SELECT 1 FROM jobs INDEXED BY BUCKET_INDEX
            WHERE queue_id = :queue_id AND IS_INDEXED AND BUCKET = reached.bucket
            AND ready_at <= :now_ms ORDER BY ready_at LIMIT :max_rows
        )
    ) FROM reached WHERE bucket < :below AND due < :max_rows
)
SELECT bucket, due FROM reached;

-- name: due_before
-- Count the ready jobs ahead of a position at one priority, up to a limit.
-- params: queue_id small, priority small, ready_at int, ready_seq int, now_ms int, max_rows small
-- returns: value
SELECT count(*) FROM (
    SELECT 1 FROM jobs
    WHERE queue_id = :queue_id AND priority = :priority AND ready_at IS NOT NULL AND ready_at <= :now_ms
    AND (ready_at, ready_seq) < (:ready_at, :ready_seq)
    LIMIT :max_rows
);

-- name: next_priority_head
-- Get the next priority in use and the ready time of its first job.
-- params: queue_id small, above small
SELECT priority, ready_at FROM jobs
WHERE queue_id = :queue_id AND ready_at IS NOT NULL AND priority > :above
ORDER BY priority, ready_at LIMIT 1;

-- name: next_due
-- Get the next bucket that has a due job, and the earliest ready time among the buckets skipped. Either may be NULL.
-- The last column is the last bucket reached, if the search stopped at its limit.
-- levels: priority, block, region
-- params: queue_id small, above small, now_ms int, max_buckets small
WITH RECURSIVE reached (bucket, at_ms, step) AS (
    SELECT :above, CAST(NULL AS BIGINT), 0
    UNION ALL
    SELECT BUCKET, j.ready_at, step + 1 FROM reached CROSS JOIN jobs AS j ON j.id = (
        SELECT id FROM jobs INDEXED BY BUCKET_INDEX
        WHERE queue_id = :queue_id AND IS_INDEXED AND BUCKET > reached.bucket
        ORDER BY BUCKET, ready_at LIMIT 1
    ) WHERE (at_ms IS NULL OR at_ms > :now_ms) AND step < :max_buckets
)
SELECT
    max(CASE WHEN at_ms <= :now_ms THEN bucket END), min(CASE WHEN at_ms > :now_ms THEN at_ms END),
    max(CASE WHEN step = :max_buckets THEN bucket END)
FROM reached;
