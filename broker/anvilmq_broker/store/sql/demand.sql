-- name: due_concurrent_groups
-- Get the groups whose head is due at one priority and that may run several jobs at once. The scan is bounded, because
-- the caller passes a limit of 0 unless it has counted every due job at this priority.
-- params: queue_id small, priority small, now_ms int, default_concurrency small, max_rows small
SELECT j.group_id FROM jobs AS j INDEXED BY jobs_line
CROSS JOIN groups AS g ON g.queue_id = j.queue_id AND g.group_id = j.group_id
WHERE j.queue_id = :queue_id AND j.priority = :priority AND j.ready_at IS NOT NULL AND j.ready_at <= :now_ms
AND g.members > 1 AND coalesce(nullif(g.concurrency, 0), :default_concurrency) > 1
LIMIT :max_rows;

-- name: members_behind_head
-- Get the times that decide when the members after the head are due, in group order.
-- params: queue_id small, group_id text, max_rows small
SELECT run_at, order_key FROM jobs WHERE queue_id = :queue_id AND group_id = :group_id AND GROUP_HEAD
ORDER BY order_key, id LIMIT :max_rows OFFSET 1;
