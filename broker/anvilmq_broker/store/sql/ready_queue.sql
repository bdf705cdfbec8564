-- name: waiting_since
-- Of each class in the lines of these queues the arrival or due times of two jobs: of those put at its front the first one
-- that was, and of the others the first. Whichever is older has waited longest. One statement for all: to send one costs
-- more than the seeks for ten classes.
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
