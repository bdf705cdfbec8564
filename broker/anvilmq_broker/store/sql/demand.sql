-- name: due_concurrent_groups
-- Get the groups whose head is due in one bucket and that may run several jobs at once. The scan is bounded, because
-- the caller runs it only if it has counted every due job in this bucket.
-- levels: priority, region
-- params: queue_id small, bucket small, now_ms int, default_concurrency small, max_rows small
-- not null: group_id
SELECT j.group_id FROM jobs AS j INDEXED BY BUCKET_INDEX
CROSS JOIN groups AS g ON g.queue_id = j.queue_id AND g.group_id = j.group_id
WHERE j.queue_id = :queue_id AND IS_INDEXED AND BUCKET = :bucket AND j.ready_at <= :now_ms
AND g.members > 1 AND coalesce(nullif(g.concurrency, 0), :default_concurrency) > 1
ORDER BY j.ready_at LIMIT :max_rows;

-- name: woken_members
-- Count the suspended jobs of a group that are due, up to a limit.
-- params: queue_id small, group_id text, now_ms int, max_rows small
-- returns: value
SELECT count(*) FROM (
    SELECT 1 FROM jobs INDEXED BY jobs_group_suspended
    WHERE queue_id = :queue_id AND group_id = :group_id AND GROUP_SUSPENDED AND run_at <= :now_ms LIMIT :max_rows
);

-- name: first_members
-- Get the times that decide when a group's head and the members after it are due, in group order.
-- params: queue_id small, group_id text, max_rows small
-- not null: order_key
SELECT run_at, order_key FROM jobs WHERE queue_id = :queue_id AND group_id = :group_id AND GROUP_HEAD
ORDER BY order_key, id LIMIT :max_rows;
