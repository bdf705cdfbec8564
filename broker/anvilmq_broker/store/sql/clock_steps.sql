-- name: rewind_ready_times
-- After the clock is set back, keep a queue's waiting jobs claimable.
-- params: queue_id small, was_ms int, now_ms int
UPDATE jobs SET ready_at = :now_ms, run_at = CASE WHEN run_at < :now_ms THEN run_at ELSE :now_ms END
WHERE queue_id = :queue_id AND ready_at IS NOT NULL AND ready_at > :now_ms
AND ready_at <= :was_ms AND state = WAITING;

-- name: get_time_shift
-- Get the progress in shifting times after the clock was set back.
-- returns: value?
SELECT value FROM meta WHERE key = 'time_shift';

-- name: set_time_shift
-- Store that progress.
-- params: value text
INSERT INTO meta (key, value) VALUES ('time_shift', :value) ON CONFLICT (key) DO UPDATE SET value = excluded.value;

-- name: clear_time_shift
-- Delete that progress.
DELETE FROM meta WHERE key = 'time_shift';

-- name: future_deadlines
-- List a page of the jobs whose due time, order key or expiry may have to be shifted.
-- params: after int, now_ms int, page small
SELECT id FROM jobs WHERE id > :after
AND greatest(run_at, coalesce(ready_at, 0), coalesce(order_key, 0), coalesce(expires_at, 0)) > :now_ms
ORDER BY id LIMIT :page;

-- name: rewind_ready_jobs
-- Like rewind_ready_times, for the given jobs.
-- params: was_ms int, now_ms int
-- each: id int
UPDATE jobs SET ready_at = :now_ms, run_at = CASE WHEN run_at < :now_ms THEN run_at ELSE :now_ms END
WHERE id IN (SELECT :id FROM rows) AND ready_at + 0 > :now_ms AND ready_at + 0 <= :was_ms AND state + 0 = WAITING;

-- name: rewind_waiting_jobs
-- After the clock is set back, keep the waiting jobs due, including those at the front or outside the ready queue.
-- params: now_ms int
-- each: id int
UPDATE jobs SET run_at = :now_ms WHERE id IN (SELECT :id FROM rows) AND state + 0 = WAITING AND run_at > :now_ms;

-- name: rewind_delays
-- After the clock is set back, shift delays that began at a time that is now in the future. Without `delayed_at`, the
-- due time has not changed since the job was added, so a job that has started was already due.
-- params: back_ms int, now_ms int
-- each: id int
UPDATE jobs SET run_at = run_at - :back_ms, ready_at = ready_at - :back_ms, delayed_at = delayed_at - :back_ms
WHERE id IN (SELECT :id FROM rows) AND state + 0 IN (DELAYED, WAITING_CHILDREN)
AND run_at > :now_ms AND run_at <> NO_DEADLINE AND CASE
    WHEN delayed_at IS NOT NULL THEN delayed_at > :now_ms
    WHEN starts > 0 THEN true
    ELSE traits & (FLAG_DATED | FLAG_RELATIVE_DELAY) <> FLAG_DATED AND created_ms > :now_ms
END;

-- name: rewind_order_keys
-- After the clock is set back, cap default order keys at the current time, so that new jobs still sort after them.
-- params: now_ms int
-- each: id int
UPDATE jobs SET order_key = :now_ms, order_rewound = 1
WHERE id IN (SELECT :id FROM rows) AND order_key > :now_ms AND (order_key = created_ms OR order_rewound = 1);

-- name: rewind_expiries
-- After the clock is set back, shift relative expiry times that began in what is now the future.
-- params: back_ms int, now_ms int
-- each: id int
UPDATE jobs SET expires_at = expires_at - :back_ms, expiry_started_at = expiry_started_at - :back_ms
WHERE id IN (SELECT :id FROM rows) AND starts = 0 AND state + 0 IN (WAITING, DELAYED, WAITING_CHILDREN)
AND expires_at > :now_ms AND traits & (FLAG_DATED | FLAG_RELATIVE_EXPIRY) <> FLAG_DATED AND (
    expiry_started_at > :now_ms OR created_ms > :now_ms OR started_at > :now_ms OR EXISTS (
        SELECT 1 FROM edges AS e CROSS JOIN jobs AS c ON c.id = e.child_id
        WHERE e.parent_id = jobs.id AND c.finished_at > :now_ms
    )
);

-- name: future_groups
-- List a page of the groups that have a time to shift.
-- params: queue_id small, group_id text, now_ms int, page small
SELECT queue_id, group_id FROM groups WHERE (queue_id, group_id) > (:queue_id, :group_id)
AND (served_at > :now_ms OR rate_at > :now_ms OR limited_until IS NOT NULL)
ORDER BY queue_id, group_id LIMIT :page;

-- name: rewind_groups
-- After the clock is set back, shift the times that would hold groups back.
-- params: back_ms int, now_ms int
-- rows: queue_id small, group_id text
UPDATE groups SET
    served_at = CASE WHEN served_at > :now_ms THEN :now_ms ELSE served_at END,
    rate_at = CASE WHEN rate_at > :now_ms THEN rate_at - :back_ms ELSE rate_at END,
    limited_until = limited_until - :back_ms
WHERE rowid IN (
    SELECT g.rowid FROM rows CROSS JOIN groups AS g ON g.queue_id = :queue_id AND g.group_id = :group_id
);

-- name: future_waits
-- List the job of each checkpoint in a page of those that are dated in the future.
-- params: after int, now_ms int, page small
SELECT job_id FROM checkpoints WHERE job_id > :after AND at_ms > :now_ms ORDER BY job_id LIMIT :page;

-- name: rewind_waits
-- After the clock is set back, shift the sleeps and timeouts that began in what is now the future.
-- params: back_ms int, now_ms int
-- each: id int
UPDATE checkpoints SET at_ms = at_ms - :back_ms, due_at = due_at - :back_ms
WHERE job_id IN (SELECT :id FROM rows) AND at_ms > :now_ms
RETURNING job_id, kind, name;

-- name: future_receipts
-- List a page of the receipts whose lifetimes began in what is now the future.
-- params: queue_id small, name text, key text, now_ms int, page small
SELECT queue_id, name, key FROM receipts WHERE (queue_id, name, key) > (:queue_id, :name, :key)
AND expires_at + 0 > :now_ms AND (
    created_ms > :now_ms OR (SELECT finished_at FROM jobs WHERE jobs.id = receipts.job_id) > :now_ms
)
ORDER BY queue_id, name, key LIMIT :page;

-- name: rewind_receipts
-- Shift the lifetimes of those receipts.
-- params: back_ms int, now_ms int
-- rows: queue_id small, name text, key text
UPDATE receipts SET expires_at = expires_at - :back_ms WHERE expires_at + 0 > :now_ms AND rowid IN (
    SELECT r.rowid FROM rows CROSS JOIN receipts AS r ON r.queue_id = :queue_id AND r.name = :name AND r.key = :key
);

-- name: future_reservations
-- List a page of the deduplication IDs whose windows began in what is now the future.
-- params: queue_id small, dedup_id text, now_ms int, page small
SELECT queue_id, dedup_id FROM dedup WHERE (queue_id, dedup_id) > (:queue_id, :dedup_id)
AND expires_at - ttl_ms > :now_ms
ORDER BY queue_id, dedup_id LIMIT :page;

-- name: rewind_reservations
-- Shift those windows.
-- params: back_ms int, now_ms int
-- rows: queue_id small, dedup_id text
UPDATE dedup SET expires_at = expires_at - :back_ms WHERE expires_at + 0 > :now_ms AND rowid IN (
    SELECT d.rowid FROM rows CROSS JOIN dedup AS d ON d.queue_id = :queue_id AND d.dedup_id = :dedup_id
);

-- name: future_finish_times
-- List a page of the jobs that finished in what is now the future.
-- params: after int, now_ms int, page small
SELECT id FROM jobs WHERE id > :after AND finished_at + 0 > :now_ms ORDER BY id LIMIT :page;

-- name: rewind_finish_times
-- After the clock is set back, shift future finish times, so that those jobs are not retained for too long.
-- params: back_ms int, now_ms int
-- rows: id int
UPDATE jobs SET finished_at = finished_at - :back_ms, prune_at = prune_at - :back_ms
WHERE id IN (SELECT :id FROM rows) AND finished_at + 0 > :now_ms;
