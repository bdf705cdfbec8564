-- name: existing_groups
-- Select the groups that have a row, each with 1 if an active job fills a concurrency that it has not overridden.
-- params: queue_id small
-- each: group_id text
SELECT g.group_id, CASE WHEN g.concurrency IS NULL AND (
    SELECT count(*) FROM jobs INDEXED BY jobs_group_active
    WHERE queue_id = :queue_id AND group_id = g.group_id AND state = ACTIVE
) > 0 THEN 1 ELSE 0 END
FROM rows CROSS JOIN groups AS g ON g.queue_id = :queue_id AND g.group_id = :group_id;

-- name: insert_served_groups
-- Insert groups whose first job has just started.
-- params: queue_id small, now_ms int, state small
-- pairs: group_id text, seq int
INSERT INTO groups (queue_id, group_id, members, state, served_at, served_seq)
SELECT :queue_id, :group_id, 1, :state, :now_ms, :seq FROM rows WHERE true;

-- name: get_groups
-- Get the fields of domain.queues.groups.Group. The columns of `g` are NULL for a group that has no row.
-- params: queue_id small
-- each: group_id text
-- returns: GroupRow
SELECT
    :group_id AS group_id,
    (
        SELECT count(*) FROM jobs INDEXED BY jobs_group_active
        WHERE queue_id = :queue_id AND group_id = :group_id AND state = ACTIVE
    ) AS active,
    (
        SELECT count(*) FROM jobs INDEXED BY jobs_group_suspended
        WHERE queue_id = :queue_id AND group_id = :group_id AND GROUP_SUSPENDED
    ) AS suspended,
    h.id AS head, coalesce(h.run_at, 0) AS head_run_at, coalesce(h.order_key, 0) AS head_order_key, q.id AS queued,
    q.ready_at AS queued_at, q.ready_seq AS queued_seq,
    g.members, g.state, g.served_at, g.served_seq, g.paused_at, g.halted_at, g.limited_until,
    g.concurrency, g.rate_max, g.rate_window_ms, g.first_failed_at, g.rate_at, g.recent_starts
FROM rows
LEFT JOIN groups AS g ON g.queue_id = :queue_id AND g.group_id = :group_id
LEFT JOIN jobs AS q ON q.queue_id = :queue_id AND q.group_id = :group_id AND q.ready_at IS NOT NULL
LEFT JOIN jobs AS h ON h.id = (
    SELECT m.id FROM jobs AS m WHERE queue_id = :queue_id AND group_id = :group_id AND GROUP_HEAD
    ORDER BY m.order_key, m.id LIMIT 1
);

-- name: first_due_suspended_jobs
-- Get the suspended job of each group that is due first.
-- params: queue_id small
-- each: group_id text
-- not null: group_id, order_key
SELECT j.group_id, j.id, j.run_at, j.order_key FROM rows CROSS JOIN jobs AS j ON j.id = (
    SELECT m.id FROM jobs AS m INDEXED BY jobs_group_suspended
    WHERE queue_id = :queue_id AND group_id = :group_id AND GROUP_SUSPENDED ORDER BY m.run_at, m.id LIMIT 1
);

-- name: first_ordered_suspended_jobs
-- Get the suspended job of each group that is first in the group's order.
-- params: queue_id small
-- each: group_id text
-- not null: group_id, order_key
SELECT j.group_id, j.id, j.run_at, j.order_key FROM rows CROSS JOIN jobs AS j ON j.id = (
    SELECT min(id + 0) FROM jobs INDEXED BY jobs_group_suspended
    WHERE queue_id = :queue_id AND group_id = :group_id AND GROUP_SUSPENDED AND order_key = (
        SELECT min(order_key + 0) FROM jobs INDEXED BY jobs_group_suspended
        WHERE queue_id = :queue_id AND group_id = :group_id AND GROUP_SUSPENDED
    )
);

-- name: any_suspended_member
-- Get a suspended job of any of a queue's groups.
-- params: queue_id small
SELECT id FROM jobs INDEXED BY jobs_group_suspended WHERE queue_id = :queue_id AND GROUP_SUSPENDED
ORDER BY queue_id, group_id LIMIT 1;

-- name: dequeue_heads
-- Take jobs out of the ready queue. This must precede `enqueue_heads`, because uniqueness is checked row by row.
-- each: id int
UPDATE jobs SET ready_at = NULL, ready_seq = NULL WHERE id IN (SELECT :id FROM rows);

-- name: enqueue_heads
-- Put each group's next job in the ready queue. If `solo` is set, a unique index also prevents a second active job.
-- rows: id int, ready_at int, ready_seq int, solo small
UPDATE jobs SET ready_at = :ready_at, ready_seq = :ready_seq, solo = :solo FROM rows WHERE jobs.id = :id;

-- name: claim_followers
-- Get the jobs that follow each group's next job, with the columns of `claim_heads`.
-- params: queue_id small, depth small
-- each: group_id text
-- returns: DeliveryRow
SELECT DELIVERY_COLUMNS, CASE WHEN length(b.data) <= 32768 THEN b.data END AS data
FROM rows CROSS JOIN jobs AS j ON j.id IN (
    SELECT m.id FROM jobs AS m WHERE m.queue_id = :queue_id AND m.group_id = :group_id AND GROUP_HEAD
    ORDER BY m.order_key, m.id LIMIT :depth OFFSET 1
) CROSS JOIN job_bodies AS b ON b.job_id = j.id LEFT JOIN job_progress AS p ON p.job_id = j.id;

-- name: clear_solo
-- Allow jobs to be active together, even if they were once queued while their group's concurrency was 1.
-- each: id int
UPDATE jobs SET solo = 0 WHERE id IN (SELECT :id FROM rows) AND solo = 1;

-- name: save_groups
-- Save the columns that change as jobs are added, started and finished. A start changes `served_seq`.
-- params: queue_id small
-- rows: group_id text, members int, state small, served_at int, served_seq int, rate_at int, recent_starts blob?
-- rows: expires_at int?
INSERT INTO groups (queue_id, group_id, members, state, served_at, served_seq, rate_at, recent_starts, expires_at)
SELECT :queue_id, :group_id, :members, :state, :served_at, :served_seq, :rate_at, :recent_starts, :expires_at
FROM rows WHERE true
ON CONFLICT (queue_id, group_id) DO UPDATE SET
    members = excluded.members, state = excluded.state, served_at = excluded.served_at, served_seq = excluded.served_seq,
    rate_at = excluded.rate_at, recent_starts = excluded.recent_starts, expires_at = excluded.expires_at,
    previous_failed = CASE WHEN groups.served_seq = excluded.served_seq THEN groups.previous_failed ELSE groups.first_failed END,
    first_failed = CASE WHEN groups.served_seq = excluded.served_seq THEN groups.first_failed END,
    first_failed_at = CASE WHEN groups.served_seq = excluded.served_seq THEN groups.first_failed_at END;

-- name: serve_serial_groups
-- Record a start in each ready group that has no limits of its own, and return the groups with their new states.
-- The rows always exist. This is an upsert because a joined UPDATE can get a plan that scans the table.
-- params: queue_id small, now_ms int, ready small, busy small, no_backlog small
-- pairs: group_id text, seq int
INSERT INTO groups (queue_id, group_id, served_seq) SELECT :queue_id, :group_id, :seq FROM rows WHERE true
ON CONFLICT (queue_id, group_id) DO UPDATE SET
    served_at = :now_ms, served_seq = excluded.served_seq,
    previous_failed = groups.first_failed, first_failed = NULL, first_failed_at = NULL, state = CASE
    WHEN groups.members > 1 AND coalesce((
        SELECT m.id FROM jobs AS m WHERE m.queue_id = :queue_id AND m.group_id = groups.group_id AND GROUP_HEAD
        ORDER BY m.order_key, m.id LIMIT 1
    ), (
        SELECT m.id FROM jobs AS m INDEXED BY jobs_group_suspended
        WHERE m.queue_id = :queue_id AND m.group_id = groups.group_id AND GROUP_SUSPENDED ORDER BY m.run_at, m.id LIMIT 1
    )) IS NOT NULL THEN :busy ELSE :no_backlog END
WHERE groups.state = :ready AND groups.concurrency IS NULL AND groups.rate_max IS NULL
RETURNING group_id, state;

-- name: delete_finished_groups
-- Delete and return the groups whose only job has just finished, unless they have something to remember.
-- params: queue_id small, no_backlog small
-- each: group_id text
DELETE FROM groups WHERE rowid IN (
    SELECT g.rowid FROM rows CROSS JOIN groups AS g ON g.queue_id = :queue_id AND g.group_id = :group_id
    WHERE g.members = 1 AND g.state = :no_backlog AND g.concurrency IS NULL AND g.rate_max IS NULL
    AND g.limited_until IS NULL AND g.paused_at IS NULL AND g.halted_at IS NULL AND g.first_failed IS NULL
)
RETURNING group_id;

-- name: save_group_controls
-- Save the columns that clients control. `halted_by` is ignored once `halted_at` is NULL.
-- params: queue_id small, group_id text, paused_at int?, halted_at int?, limited_until int?, concurrency small?
-- params: rate_max int?, rate_window_ms int?
INSERT INTO groups (queue_id, group_id, paused_at, limited_until, concurrency, rate_max, rate_window_ms)
VALUES (:queue_id, :group_id, :paused_at, :limited_until, :concurrency, :rate_max, :rate_window_ms)
ON CONFLICT (queue_id, group_id) DO UPDATE SET
    paused_at = :paused_at, halted_at = :halted_at, limited_until = :limited_until, concurrency = :concurrency,
    rate_max = :rate_max, rate_window_ms = :rate_window_ms, expires_at = NULL;

-- name: halt_groups
-- Halt the groups of failed jobs if their queue's failure policy is HALT (2). Return the newly halted groups.
-- params: now_ms int
-- rows: queue_id small, group_id text, job_id int, created_ms int
INSERT INTO groups (queue_id, group_id, halted_by, halted_by_created_ms, halted_at)
SELECT :queue_id, :group_id, :job_id, :created_ms, :now_ms
FROM rows CROSS JOIN queues AS q ON q.id = :queue_id WHERE q.group_failure_policy = 2
ON CONFLICT (queue_id, group_id) DO UPDATE SET
    halted_by = excluded.halted_by, halted_by_created_ms = excluded.halted_by_created_ms, halted_at = excluded.halted_at,
    expires_at = NULL
WHERE groups.halted_at IS NULL
RETURNING queue_id, group_id;

-- name: note_group_failures
-- Record that jobs have failed or been cancelled since their groups' last starts.
-- params: now_ms int
-- rows: queue_id small, group_id text, job_id int
INSERT INTO groups (queue_id, group_id, first_failed, first_failed_at)
SELECT :queue_id, :group_id, :job_id, :now_ms FROM rows WHERE true
ON CONFLICT (queue_id, group_id) DO UPDATE SET
    first_failed = CASE WHEN groups.first_failed < excluded.first_failed THEN groups.first_failed ELSE excluded.first_failed END,
    first_failed_at = coalesce(groups.first_failed_at, excluded.first_failed_at);

-- name: group_failures
-- Get the fields of overtaken_jobs._Failures for the groups that have a row.
-- rows: queue_id small, group_id text
-- returns: GroupFailuresRow
SELECT g.queue_id, g.group_id, g.concurrency, CASE WHEN g.halted_at IS NOT NULL THEN g.halted_by END AS halted_by, g.first_failed,
    g.first_failed_at, g.previous_failed
FROM rows CROSS JOIN groups AS g ON g.queue_id = :queue_id AND g.group_id = :group_id;

-- name: expired_groups
-- List the empty groups that have nothing left to remember.
-- params: now_ms int, page small
SELECT queue_id, group_id FROM groups WHERE expires_at IS NOT NULL AND expires_at <= :now_ms
ORDER BY expires_at LIMIT :page;

-- name: delete_groups
-- Delete groups.
-- rows: queue_id small, group_id text
DELETE FROM groups WHERE rowid IN (
    SELECT g.rowid FROM rows CROSS JOIN groups AS g ON g.queue_id = :queue_id AND g.group_id = :group_id
);

-- name: delete_groups_of_queue
-- Delete a page of a queue's groups that have no unfinished jobs, and return their states.
-- params: queue_id small, page small
DELETE FROM groups WHERE rowid IN (SELECT rowid FROM groups WHERE queue_id = :queue_id AND members = 0 LIMIT :page)
RETURNING state;

-- name: groups_with_active_between
-- List the groups that are busy at the lower of two concurrency limits but not at the higher one.
-- params: queue_id small, low small, high small
SELECT group_id FROM jobs INDEXED BY jobs_group_active
WHERE queue_id = :queue_id AND group_id IS NOT NULL AND state = ACTIVE
GROUP BY group_id HAVING count(*) >= :low AND count(*) < :high;

-- name: groups_from
-- Get a page of a queue's groups, starting at the given ID.
-- params: queue_id small, first text, page small
SELECT group_id, state FROM groups WHERE queue_id = :queue_id AND group_id >= :first ORDER BY group_id LIMIT :page;

-- name: job_created_ms
-- Get the creation time of a job, which is part of its public ID.
-- params: id int
-- returns: value
SELECT created_ms FROM jobs WHERE id = :id;

-- name: related_jobs_of_groups
-- For each group, get the creation time of its next job, its oldest active job and the job that halted it. Adding 0 keeps
-- PostgreSQL from scanning the jobs in ID order.
-- params: queue_id small
-- pairs: group_id text, next_id int
-- returns: RelatedJobsRow
SELECT
    :group_id AS group_id, n.id AS next_id, n.created_ms AS next_created_ms, a.id AS active_id,
    a.created_ms AS active_created_ms, a.worker_id, a.started_at, g.halted_by, g.halted_by_created_ms
FROM rows
LEFT JOIN groups AS g ON g.queue_id = :queue_id AND g.group_id = :group_id
LEFT JOIN jobs AS n ON n.id = :next_id
LEFT JOIN jobs AS a ON a.id = (
    SELECT min(id + 0) FROM jobs INDEXED BY jobs_group_active
    WHERE queue_id = :queue_id AND group_id = :group_id AND state = ACTIVE
);

-- name: group_halted_by
-- Get the job whose failure halted a group.
-- params: queue_id small, group_id text
-- not null: halted_by, halted_by_created_ms
SELECT halted_by, halted_by_created_ms FROM groups WHERE queue_id = :queue_id AND group_id = :group_id;

-- name: group_members_before
-- Count the jobs ahead of a position in a group, up to a limit.
-- params: queue_id small, group_id text, order_key int, id int, max_rows small
-- returns: value
SELECT count(*) FROM (
    SELECT 1 FROM jobs
    WHERE queue_id = :queue_id AND group_id = :group_id AND GROUP_HEAD AND (order_key, id) < (:order_key, :id)
    LIMIT :max_rows
);

-- name: set_group_counts
-- Store the number of groups by (queue, state) key.
-- pairs: id int, total int
INSERT INTO group_counts (id, total) SELECT :id, :total
FROM rows WHERE true
ON CONFLICT (id) DO UPDATE SET total = excluded.total;

-- name: all_group_counts
-- Load the group counts at startup.
SELECT id, total FROM group_counts WHERE id > 0 ORDER BY id;

-- name: export_groups
-- Export all groups.
-- returns: tuples
SELECT
    queue_id, group_id, members, state, served_at, served_seq, recent_starts, rate_at, paused_at, halted_at, halted_by,
    limited_until, concurrency, rate_max, rate_window_ms, expires_at, first_failed, first_failed_at, previous_failed
FROM groups ORDER BY queue_id, group_id;

-- name: derived_group_members_differ
-- Count the groups whose stored number of unfinished jobs disagrees with the rows.
SELECT count(*) FROM (MISCOUNTED_GROUPS) AS wrong;

-- name: derived_group_counts_differ
-- Count the stored group counts that disagree with the rows.
SELECT count(*) FROM (
    SELECT 1 FROM (
        SELECT id, total FROM group_counts UNION ALL SELECT queue_id * 16 + state, -1 FROM groups WHERE state > 0
    ) GROUP BY id HAVING sum(total) <> 0
);

-- name: derived_group_head_misplaced
-- Count the groups that have the wrong job in the ready queue, or none although one could start.
SELECT count(*) FROM (
    SELECT
        CASE WHEN g.paused_at IS NULL AND g.halted_at IS NULL THEN coalesce(g.concurrency, q.group_concurrency) - (
            SELECT count(*) FROM jobs INDEXED BY jobs_group_active
            WHERE queue_id = g.queue_id AND group_id = g.group_id AND state = ACTIVE
        ) ELSE 0 END AS inactive_places,
        (
            SELECT count(*) FROM jobs INDEXED BY jobs_group_suspended
            WHERE queue_id = g.queue_id AND group_id = g.group_id AND GROUP_SUSPENDED
        ) AS suspended,
        (
            SELECT count(*) FROM jobs INDEXED BY jobs_group_suspended
            WHERE queue_id = g.queue_id AND group_id = g.group_id AND GROUP_SUSPENDED AND ready_at IS NOT NULL
        ) AS queued_suspended,
        coalesce((
            SELECT id FROM jobs WHERE queue_id = g.queue_id AND group_id = g.group_id AND ready_at IS NOT NULL
        ), 0) AS queued,
        coalesce((
            SELECT id FROM jobs WHERE queue_id = g.queue_id AND group_id = g.group_id AND GROUP_HEAD
            ORDER BY order_key, id LIMIT 1
        ), 0) AS head
    FROM groups AS g CROSS JOIN queues AS q ON q.id = g.queue_id
) AS s WHERE NOT CASE
    WHEN inactive_places <= 0 THEN queued = 0
    WHEN suspended = 0 THEN queued = head
    ELSE queued_suspended = 1 OR (queued > 0 AND queued = head AND inactive_places > suspended)
END;

-- name: awaited_groups
-- List the groups in which the calls of each group's holder have jobs that are not running. `tag` is passed through.
-- rows: queue_id small, group_id text, tag small
-- not null: group_id
WITH RECURSIVE reached (id, tag) AS (
    SELECT c.child_id, g.tag FROM (SELECT :queue_id AS queue_id, :group_id AS group_id, :tag AS tag FROM rows) AS g
    CROSS JOIN checkpoints AS c ON c.job_id = GROUP_HOLDER WHERE c.kind + 0 = KIND_CALL
    UNION ALL
    SELECT e.child_id, reached.tag FROM reached CROSS JOIN jobs AS p ON p.id = reached.id
    CROSS JOIN edges AS e ON e.parent_id = p.id WHERE p.finished_at IS NULL
)
SELECT j.queue_id, j.group_id, reached.tag FROM reached CROSS JOIN jobs AS j ON j.id = reached.id
WHERE j.group_id || '' IS NOT NULL AND j.state + 0 IN (WAITING, DELAYED, WAITING_CHILDREN);

-- name: group_waits
-- Among the oldest jobs of each queue and state, find the first that is due but behind a busy or delayed group.
-- params: now_ms int, max_rows small, busy small, delayed small
-- rows: queue_id small, state small
-- returns: GroupWaitRow
-- not null: group_id, order_key
SELECT g.queue_id, g.group_id, g.run_at, g.order_key, h.id AS holder_id, h.created_ms AS holder_created_ms
FROM rows CROSS JOIN jobs AS g ON g.id = (
    SELECT min(j.id + 0) FROM (
        SELECT id, queue_id, group_id, run_at, order_key, ready_at, traits FROM jobs INDEXED BY jobs_by_state
        WHERE queue_id IN (:queue_id) AND state = :state ORDER BY queue_id, id LIMIT :max_rows
    ) AS j
    WHERE j.ready_at IS NULL AND j.traits & FLAG_SUCCESSOR = 0 AND DUE_AT <= :now_ms
    AND (SELECT s.state FROM groups AS s WHERE s.queue_id = j.queue_id AND s.group_id = j.group_id) IN (:busy, :delayed)
) CROSS JOIN jobs AS h ON h.id = GROUP_HOLDER;

-- name: waits_of_groups
-- For each busy or delayed group, find the oldest of its next jobs that is due but cannot start.
-- params: now_ms int, max_groups small, members small, busy small, delayed small
-- each: queue_id small
-- returns: GroupWaitRow
-- not null: order_key
SELECT g.queue_id, g.group_id, w.run_at, w.order_key, h.id AS holder_id, h.created_ms AS holder_created_ms
FROM rows CROSS JOIN groups AS g ON g.queue_id = :queue_id AND g.group_id IN LATERAL (
    SELECT s.group_id FROM groups AS s WHERE s.queue_id IN (:queue_id) ORDER BY s.queue_id, s.group_id LIMIT :max_groups
) CROSS JOIN jobs AS w ON w.id = (
    SELECT min(j.id + 0) FROM (
        SELECT id, queue_id, run_at, order_key, ready_at FROM jobs
        WHERE queue_id = g.queue_id AND group_id = g.group_id AND GROUP_HEAD ORDER BY order_key, id LIMIT :members
    ) AS j WHERE j.ready_at IS NULL AND DUE_AT <= :now_ms
) CROSS JOIN jobs AS h ON h.id = GROUP_HOLDER
WHERE g.state IN (:busy, :delayed);
