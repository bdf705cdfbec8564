-- name: waiting_since
-- For each queue and priority, get the ready times of the two candidates for the longest wait: the first job moved to
-- the front, and the first of the others. Recursion is cheaper than one statement per priority.
-- each: queue_id small
WITH RECURSIVE reached (queue_id, priority) AS (
    SELECT queue_id, (
        SELECT priority FROM jobs WHERE queue_id = q.queue_id AND ready_at IS NOT NULL ORDER BY priority LIMIT 1
    ) FROM (SELECT :queue_id AS queue_id FROM rows) AS q
    UNION ALL
    SELECT queue_id, (
        SELECT priority FROM jobs
        WHERE queue_id = reached.queue_id AND ready_at IS NOT NULL AND priority > reached.priority
        ORDER BY priority LIMIT 1
    ) FROM reached WHERE priority IS NOT NULL
)
SELECT
    queue_id,
    (
        SELECT run_at FROM jobs WHERE queue_id = reached.queue_id AND priority = reached.priority AND ready_at = 0
        ORDER BY ready_seq DESC LIMIT 1
    ),
    (
        SELECT run_at FROM jobs WHERE queue_id = reached.queue_id AND priority = reached.priority AND ready_at > 0
        ORDER BY ready_at, ready_seq LIMIT 1
    )
FROM reached WHERE priority IS NOT NULL;

-- name: due_at_priority
-- Count the ready jobs at one priority, up to a limit.
-- params: queue_id small, priority small, now_ms int, max_rows small
SELECT count(*) FROM (
    SELECT 1 FROM jobs
    WHERE queue_id = :queue_id AND priority = :priority AND ready_at IS NOT NULL AND ready_at <= :now_ms LIMIT :max_rows
);

-- name: due_before
-- Count the ready jobs ahead of a position at one priority, up to a limit.
-- params: queue_id small, priority small, ready_at int, ready_seq int, now_ms int, max_rows small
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

-- name: next_due_priority
-- Get the next priority that has a due job, and the earliest ready time among the priorities skipped. Either may be
-- NULL. Recursion is cheaper than one statement per priority.
-- params: queue_id small, above small, now_ms int
WITH RECURSIVE reached (priority, ready_at) AS (
    SELECT :above, CAST(NULL AS BIGINT)
    UNION ALL
    SELECT j.priority, j.ready_at FROM reached CROSS JOIN jobs AS j ON j.id = (
        SELECT id FROM jobs WHERE queue_id = :queue_id AND ready_at IS NOT NULL AND priority > reached.priority
        ORDER BY priority, ready_at LIMIT 1
    ) WHERE reached.ready_at IS NULL OR reached.ready_at > :now_ms
)
SELECT max(CASE WHEN ready_at <= :now_ms THEN priority END), min(CASE WHEN ready_at > :now_ms THEN ready_at END)
FROM reached;
