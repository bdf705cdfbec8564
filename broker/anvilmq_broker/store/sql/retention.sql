-- name: finished_before
-- List the jobs in one queue and state that finished before a given time, oldest first.
-- params: queue_id small, state small, finished_before int, page small
-- returns: PruningRow
SELECT PRUNING_COLUMNS FROM jobs
WHERE queue_id = :queue_id AND state = :state AND finished_at < :finished_before
AND finished_at IS NOT NULL AND pinned = 0 AND prune_at IS NULL
ORDER BY finished_at, id LIMIT :page;

-- name: oldest_finished
-- List the oldest finished jobs in one queue and state, to enforce a count limit.
-- params: queue_id small, state small, page small
-- returns: PruningRow
SELECT PRUNING_COLUMNS FROM jobs
WHERE queue_id = :queue_id AND state = :state AND finished_at IS NOT NULL AND pinned = 0 AND prune_at IS NULL
ORDER BY finished_at, id LIMIT :page;

-- name: oldest_completed_sizes
-- List a queue's oldest completed jobs, each after its finish time and the size of its payload and result.
-- params: queue_id small, page small
-- returns: DatedPruningRow(PruningRow)
-- not null: stored_bytes
SELECT PRUNING_COLUMNS, finished_at, STORED_BYTES AS stored_bytes FROM jobs
WHERE queue_id = :queue_id AND state = COMPLETED AND finished_at IS NOT NULL AND pinned = 0 AND prune_at IS NULL
ORDER BY finished_at, id LIMIT :page;

-- name: completed_sizes_after
-- List the finish times, numbers and sizes of a queue's completed jobs after a position, in the order of completion.
-- A job with a retention count has a limit of its own.
-- params: queue_id small, at_ms int, after int, finished_before int, page small
-- not null: size
SELECT finished_at, id, CASE WHEN keep_completed IS NULL THEN CAST(ALL_STORED_BYTES AS bigint) ELSE 0 END AS size FROM jobs
WHERE queue_id = :queue_id AND state = COMPLETED AND finished_at IS NOT NULL AND pinned = 0 AND prune_at IS NULL
AND finished_at >= :at_ms AND (finished_at > :at_ms OR id > :after) AND finished_at < :finished_before
ORDER BY finished_at, id LIMIT :page;

-- name: completed_up_to
-- List a queue's oldest completed jobs, up to a position in the order of completion.
-- params: queue_id small, at_ms int, last int, page small
-- returns: PruningRow
SELECT PRUNING_COLUMNS FROM jobs
WHERE queue_id = :queue_id AND state = COMPLETED AND finished_at IS NOT NULL AND pinned = 0 AND prune_at IS NULL
AND finished_at <= :at_ms AND (finished_at < :at_ms OR id <= :last)
ORDER BY finished_at, id LIMIT :page;

-- name: past_own_retention
-- List the finished jobs whose own retention has expired.
-- params: now_ms int, page small
-- returns: PruningRow
SELECT PRUNING_COLUMNS FROM jobs
WHERE prune_at IS NOT NULL AND pinned = 0 AND prune_at <= :now_ms ORDER BY prune_at, id LIMIT :page;

-- name: beyond_retention_count
-- List the finished jobs that have a retention count and are not among the newest `kept` such jobs.
-- The flows in a scheduler's history are exempt. Unless there are any, the skipped jobs are read only from the index.
-- params: queue_id small, state small, kept small, page small
-- returns: PruningRow
SELECT PRUNING_COLUMNS FROM jobs WHERE id IN (
    SELECT k.id FROM jobs AS k INDEXED BY jobs_retention_count
    WHERE k.queue_id = :queue_id AND k.state = :state AND (
        coalesce((SELECT max(prune_at) FROM jobs WHERE prune_at IS NOT NULL AND pinned = 0), 0) < HISTORY_MS
        OR coalesce(k.retain_completed_ms, 0) <> HISTORY_MS
    )
    AND CASE WHEN k.state = COMPLETED THEN k.keep_completed WHEN k.state > COMPLETED THEN k.keep_failed END > 0 AND k.pinned = 0
    ORDER BY k.finished_at DESC, k.id DESC LIMIT :page OFFSET :kept
);

-- name: beyond_run_history
-- Like `beyond_retention_count`, for the flows in one scheduler's history.
-- params: queue_id small, state small, scheduler text, kept small, page small
-- returns: PruningRow
SELECT PRUNING_COLUMNS FROM jobs WHERE id IN (
    SELECT k.id FROM jobs AS k INDEXED BY jobs_retention_count
    WHERE k.queue_id = :queue_id AND k.state = :state AND k.scheduler = :scheduler AND k.retain_completed_ms = HISTORY_MS
    AND CASE WHEN k.state = COMPLETED THEN k.keep_completed WHEN k.state > COMPLETED THEN k.keep_failed END > 0 AND k.pinned = 0
    ORDER BY k.finished_at DESC, k.id DESC LIMIT :page OFFSET :kept
);

-- name: release_finished_runs
-- Give the queue's retention to finished flows in the history of schedulers that no longer exist.
-- params: page small
UPDATE jobs SET QUEUE_RETENTION WHERE id IN (
    SELECT k.id FROM jobs AS k WHERE k.prune_at IS NOT NULL AND k.pinned = 0 AND k.prune_at >= HISTORY_MS
    AND (SELECT s.id FROM schedulers AS s WHERE s.name = k.scheduler) IS NULL ORDER BY k.prune_at LIMIT :page
)
RETURNING queue_id, state;

-- name: release_open_runs
-- Give the queue's retention to the unfinished flows that would join a scheduler's history.
-- params: scheduler_id int
UPDATE jobs SET QUEUE_RETENTION
WHERE scheduler_id = :scheduler_id AND scheduler_id IS NOT NULL AND state IN (WAITING, DELAYED, ACTIVE, WAITING_CHILDREN)
AND retain_completed_ms = HISTORY_MS;

-- name: expired_among
-- Select the given jobs whose own retention has expired.
-- params: now_ms int
-- each: id int
-- returns: PruningRow
SELECT PRUNING_COLUMNS FROM jobs WHERE id IN (SELECT :id FROM rows) AND pinned + 0 = 0 AND prune_at + 0 <= :now_ms;

-- name: set_retention
-- Give jobs that have just finished in a state their worker's retention, unless they have their own for that state.
-- params: state small, retain_ms int?, kept small?, prune_after_ms int?
-- each: id int
UPDATE jobs SET
    retain_completed_ms = CASE WHEN state = COMPLETED THEN :retain_ms ELSE retain_completed_ms END,
    keep_completed = CASE WHEN state = COMPLETED THEN :kept ELSE keep_completed END,
    retain_failed_ms = CASE WHEN state = COMPLETED THEN retain_failed_ms ELSE :retain_ms END,
    keep_failed = CASE WHEN state = COMPLETED THEN keep_failed ELSE :kept END,
    prune_at = finished_at + :prune_after_ms, traits = traits | FLAG_OWN_RETENTION
WHERE id IN (SELECT :id FROM rows) AND state + 0 = :state AND pinned + 0 = 0
AND coalesce(prune_at, CASE WHEN state = COMPLETED THEN keep_completed ELSE keep_failed END) IS NULL
RETURNING id, queue_id;

-- name: outcomes_in_use
-- Select the finished children that do not block their parents, and whose results or errors those may still read.
-- The traits keep PostgreSQL from answering with a skip scan of jobs_by_state alone.
-- each: id int
SELECT c.id, c.traits, p.traits FROM rows CROSS JOIN jobs AS c ON c.id = :id
CROSS JOIN edges AS e ON e.child_id = c.id CROSS JOIN jobs AS p ON p.id = e.parent_id
WHERE e.held = 0 AND (p.state + 0 < COMPLETED OR (p.state + 0 > COMPLETED AND c.state + 0 = COMPLETED));

-- name: expire_jobs
-- End the retention of finished jobs.
-- each: id int
UPDATE jobs SET
    retain_completed_ms = CASE WHEN state = COMPLETED THEN 0 ELSE retain_completed_ms END,
    retain_failed_ms = CASE WHEN state = COMPLETED THEN retain_failed_ms ELSE 0 END,
    prune_at = finished_at, traits = traits | FLAG_OWN_RETENTION
WHERE id IN (SELECT :id FROM rows) AND pinned + 0 = 0
RETURNING id, queue_id;

-- name: blocking_children
-- Get the headers of the given failed children that have a retention of their own, block their parents and halt no group.
-- each: id int
SELECT c.id, b.headers FROM rows CROSS JOIN jobs AS c ON c.id = :id
CROSS JOIN edges AS e ON e.child_id = c.id CROSS JOIN job_bodies AS b ON b.job_id = c.id
WHERE e.policy = BLOCK_PARENT AND coalesce(c.prune_at, c.keep_failed) IS NOT NULL AND NOT EXISTS (
    SELECT 1 FROM groups AS g
    WHERE g.queue_id = c.queue_id AND g.group_id = c.group_id AND g.halted_at IS NOT NULL AND g.halted_by = c.id
);

-- name: large_jobs
-- Select the given jobs that store more than `min_bytes`, or have log lines or checkpoints. Each comes with those bytes,
-- the number of its last line and its number of checkpoints.
-- params: min_bytes small
-- each: id int
SELECT jobs.id, coalesce(STORED_BYTES, 0), coalesce((SELECT max(l.line) FROM job_logs AS l WHERE l.job_id = jobs.id), 0),
    (SELECT count(*) FROM checkpoints AS c WHERE c.job_id = jobs.id)
FROM (SELECT :id AS id FROM rows) AS jobs
WHERE STORED_BYTES > :min_bytes OR EXISTS (SELECT 1 FROM job_logs AS l WHERE l.job_id = jobs.id)
OR EXISTS (SELECT 1 FROM checkpoints AS c WHERE c.job_id = jobs.id);

-- name: delete_jobs
-- Delete finished jobs. Foreign keys delete their related rows, except for logs and checkpoints.
-- each: id int
DELETE FROM jobs WHERE id IN (SELECT :id FROM rows) AND state + 0 >= COMPLETED;

-- name: pin_children
-- Remove expired jobs from the retention indexes while something still needs them.
-- each: id int
UPDATE jobs SET pinned = 1 WHERE id IN (SELECT :id FROM rows) RETURNING queue_id, state, prune_at;

-- name: unpin_children
-- Let retention delete the children of parents that have completed or are being deleted.
-- each: parent_id int
UPDATE jobs SET UNPINNED
WHERE id IN (SELECT e.child_id FROM rows CROSS JOIN edges AS e ON e.parent_id = :parent_id) AND pinned = 1
RETURNING queue_id, state, prune_at;

-- name: unpin_jobs
-- Clear the retention exemption of jobs that are being retried or no longer halt their group.
-- each: id int
UPDATE jobs SET UNPINNED WHERE id IN (SELECT :id FROM rows) AND pinned = 1 RETURNING queue_id, state, prune_at;

-- name: remove_jobs
-- Delete jobs in any state. Foreign keys delete their related rows, except for logs and checkpoints.
-- each: id int
DELETE FROM jobs WHERE id IN (SELECT :id FROM rows)
RETURNING queue_id, state, prune_at, pinned;

-- name: idle_producers
-- List the producers that have been idle since before a given time.
-- params: used_before int, page small
SELECT producer_id FROM producers WHERE used_at < :used_before ORDER BY used_at LIMIT :page;

-- name: delete_producers
-- Delete the stored responses of these producers.
-- rows: producer_id text
DELETE FROM producers WHERE producer_id IN (SELECT :producer_id FROM rows);

-- name: excess_events
-- List the event rows that exceed the count limit.
-- params: first_kept int, page small
SELECT first FROM events WHERE first < :first_kept ORDER BY first LIMIT :page;

-- name: old_events
-- List the event rows that are within the count limit but too old.
-- params: older_than int, first_kept int, page small
SELECT first FROM events WHERE at_ms < :older_than AND first >= :first_kept ORDER BY at_ms LIMIT :page;

-- name: oldest_event_sizes
-- List the first event rows, each with its time, its number of events and its size.
-- params: page small
SELECT first, at_ms, transitions, length(body) + coalesce(length(bookkeeping), 0) FROM events
WHERE first > 0 ORDER BY first LIMIT :page;

-- name: delete_events
-- Delete event rows.
-- rows: first int
DELETE FROM events WHERE first IN (SELECT :first FROM rows);

-- name: expired_receipts
-- List expired receipts.
-- params: now_ms int, page small
SELECT queue_id, name, key FROM receipts WHERE expires_at IS NOT NULL AND expires_at <= :now_ms
ORDER BY expires_at LIMIT :page;

-- name: delete_receipts
-- Delete receipts.
-- rows: queue_id small, name text, key text
DELETE FROM receipts WHERE rowid IN (
    SELECT r.rowid FROM rows CROSS JOIN receipts AS r ON r.queue_id = :queue_id AND r.name = :name AND r.key = :key
);

-- name: first_finished
-- For each (queue, state) key, get the earliest finish time among the jobs that are subject to queue retention.
-- each: key small
SELECT k.key, (
    SELECT finished_at FROM jobs
    WHERE queue_id = k.key >> 4 AND state = k.key & 15 AND finished_at IS NOT NULL AND pinned = 0 AND prune_at IS NULL
    ORDER BY finished_at LIMIT 1
) FROM (SELECT :key AS key FROM rows) AS k;

-- name: oldest_kept
-- Get the oldest timestamp of each kind of row that expires independently of queue retention, the first event
-- number, the first of each kind of row that deleted jobs leave behind, and what decides when histories are pruned.
-- returns: OldestRow
SELECT
    (SELECT min(expires_at) FROM groups WHERE expires_at IS NOT NULL) AS group_ms,
    (SELECT min(prune_at) FROM jobs WHERE prune_at IS NOT NULL AND pinned = 0) AS job_ms,
    (SELECT min(expires_at) FROM receipts WHERE expires_at IS NOT NULL) AS receipt_ms,
    (SELECT min(expires_at) FROM dedup WHERE expires_at IS NOT NULL) AS reservation_ms,
    (SELECT min(result_expires_at) FROM removed_jobs WHERE result_expires_at IS NOT NULL) AS result_ms,
    (SELECT min(at_ms) FROM events) AS event_ms,
    (SELECT min(fired_at) FROM ticks WHERE is_old = 0) AS tick_ms,
    (SELECT min(at_ms) FROM triggers) AS trigger_ms,
    (SELECT min(used_at) FROM producers) AS producer_ms,
    (SELECT min(first) FROM events) AS first_event,
    (SELECT min(last_event) FROM removed_jobs) AS removed_event,
    (SELECT min(job_id) FROM discarded_jobs) AS discarded_job,
    (SELECT min(day) FROM tick_days WHERE is_old = 0) AS recent_day,
    (SELECT min(day) FROM tick_days WHERE is_old = 1) AS old_day,
    (SELECT old_rows FROM tick_histories WHERE scheduler_id = 0) AS old_history_rows,
    (SELECT min(scheduler_id) FROM tick_histories WHERE is_deleted = 1) AS deleted_scheduler;
