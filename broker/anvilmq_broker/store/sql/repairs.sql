-- name: set_repair
-- Store a scheduler's repair.
-- params: id int, repair text
UPDATE schedulers SET repair = :repair WHERE id = :id;

-- name: first_marked_ticks
-- Get the oldest records that a scheduler's repair has marked.
-- params: scheduler_id int, page small
-- returns: TickRow
SELECT TICK_COLUMNS FROM ticks AS t INDEXED BY ticks_marked WHERE t.scheduler_id = :scheduler_id AND t.waits = 1
ORDER BY t.tick_ms LIMIT :page;

-- name: runs_of_marked_ticks
-- List the runs of the ticks that a scheduler's repair has marked, up to a time.
-- params: scheduler_id int, until_ms int
SELECT t.job_id, l.job_id FROM ticks AS t INDEXED BY ticks_marked
LEFT JOIN tick_runs AS l ON l.scheduler_id = t.scheduler_id AND l.tick_ms = t.tick_ms
WHERE t.scheduler_id = :scheduler_id AND t.waits = 1 AND t.tick_ms <= :until_ms;

-- name: unmark_ticks
-- Remove the marks of a scheduler's repair, up to a time.
-- params: scheduler_id int, until_ms int
UPDATE ticks INDEXED BY ticks_marked SET waits = 0
WHERE scheduler_id = :scheduler_id AND waits = 1 AND tick_ms <= :until_ms;

-- name: unpin_flows
-- Let retention decide again about every job of these flows.
-- each: id int
UPDATE jobs SET UNPINNED WHERE flow_id IN (SELECT :id FROM rows) AND flow_id IS NOT NULL AND pinned + 0 = 1
RETURNING queue_id, state, prune_at;

-- name: open_backfill
-- Find an unfinished backfill of a scheduler. The jobs of backfills have the scheduler ID 0.
-- params: scheduler_id int
SELECT j.id FROM jobs AS j CROSS JOIN tick_runs AS l ON l.job_id = j.id
WHERE j.scheduler_id = 0 AND j.scheduler_id IS NOT NULL AND j.state IN (WAITING, DELAYED, ACTIVE, WAITING_CHILDREN)
AND l.scheduler_id + 0 = :scheduler_id LIMIT 1;

-- name: ended_runs_with_open_jobs
-- For each unfinished job of a scheduler, get its flow if that has failed or been cancelled, and otherwise NULL.
-- params: scheduler_id int, page small
SELECT (SELECT r.id FROM jobs AS r WHERE r.id = j.flow_id AND r.state + 0 > COMPLETED) FROM jobs AS j
WHERE j.scheduler_id = :scheduler_id AND j.scheduler_id IS NOT NULL AND j.state IN (WAITING, DELAYED, ACTIVE, WAITING_CHILDREN)
LIMIT :page;

-- name: job_queued_during
-- Find an unfinished job of a scheduler that was created in a period, and had not started by its end.
-- params: scheduler_id int, from_ms int, to_ms int
SELECT j.id FROM jobs AS j
WHERE j.scheduler_id = :scheduler_id AND j.scheduler_id IS NOT NULL AND j.state IN (WAITING, DELAYED, ACTIVE, WAITING_CHILDREN)
AND j.created_ms >= :from_ms AND j.created_ms < :to_ms
AND (j.started_at >= :to_ms OR (j.starts = 0 AND j.state + 0 IN (WAITING, DELAYED))) LIMIT 1;

-- name: cancelled_control_nodes
-- List the cancelled nodes without a job in these flows, which include any rejected approvals.
-- each: id int
SELECT j.id, j.flow_id FROM rows CROSS JOIN jobs AS j ON j.flow_id = :id
WHERE j.flow_id IS NOT NULL AND j.state + 0 = CANCELLED AND j.traits & FLAG_CONTROL_NODE <> 0;
