-- name: aging_ticks
-- List the recent records that have not changed since a given time. The last column is 0 unless one is still in use.
-- params: before int, page small
SELECT scheduler_id, tick_ms, open_runs + waits FROM ticks WHERE is_old = 0 AND fired_at < :before
ORDER BY fired_at, scheduler_id, tick_ms LIMIT :page;

-- name: age_ticks
-- Make records old, or postpone that.
-- rows: scheduler_id int, tick_ms int, is_old int, fired_at int?
UPDATE ticks SET is_old = :is_old, fired_at = coalesce(:fired_at, ticks.fired_at)
FROM rows WHERE ticks.scheduler_id = :scheduler_id AND ticks.tick_ms = :tick_ms;

-- name: oldest_kept_ticks
-- List the oldest of each scheduler's old records.
-- params: page small
-- each: id int
SELECT k.scheduler_id, k.tick_ms FROM rows CROSS JOIN ticks AS k WHERE k.scheduler_id = :id AND k.tick_ms IN LATERAL (
    SELECT o.tick_ms FROM ticks AS o INDEXED BY ticks_kept WHERE o.scheduler_id = :id AND o.is_old = 1
    ORDER BY o.tick_ms LIMIT :page
);

-- name: tick_days_before
-- List the recent or the old daily counts before a day.
-- params: is_old int, day int, page small
SELECT scheduler_id, day FROM tick_days WHERE is_old = :is_old AND day < :day ORDER BY day, scheduler_id LIMIT :page;

-- name: age_tick_days
-- Make daily counts old.
-- rows: scheduler_id int, day int
UPDATE tick_days SET is_old = 1 FROM rows WHERE tick_days.scheduler_id = :scheduler_id AND tick_days.day = :day;

-- name: oldest_tick_days
-- List a scheduler's oldest daily counts.
-- params: scheduler_id int, page small
SELECT day, is_old FROM tick_days WHERE scheduler_id = :scheduler_id ORDER BY day LIMIT :page;

-- name: delete_tick_days
-- Delete daily counts.
-- rows: scheduler_id int, day int
DELETE FROM tick_days WHERE (scheduler_id, day) IN (SELECT :scheduler_id, :day FROM rows);

-- name: resize_histories
-- Add to the sizes of histories.
-- rows: scheduler_id int, old_records int, old_rows int, kept_jobs int
INSERT INTO tick_histories (scheduler_id, old_records, old_rows, kept_jobs)
SELECT :scheduler_id, :old_records, :old_rows, :kept_jobs FROM rows WHERE true
ON CONFLICT (scheduler_id) DO UPDATE SET
    old_records = tick_histories.old_records + excluded.old_records,
    old_rows = tick_histories.old_rows + excluded.old_rows, kept_jobs = tick_histories.kept_jobs + excluded.kept_jobs;

-- name: get_history_sizes
-- Get the sizes of these histories.
-- each: id int
SELECT h.scheduler_id, h.old_records, h.old_rows, h.kept_jobs
FROM rows CROSS JOIN tick_histories AS h ON h.scheduler_id = :id;

-- name: longest_histories
-- Get the sizes of the longest histories.
-- params: page small
SELECT scheduler_id, old_records, old_rows, kept_jobs FROM tick_histories INDEXED BY tick_histories_by_size
WHERE old_rows > 0 AND scheduler_id + 0 <> 0 ORDER BY old_rows DESC, scheduler_id DESC LIMIT :page;

-- name: abandon_history
-- Have pruning remove the history of a deleted scheduler.
-- params: scheduler_id int
INSERT INTO tick_histories (scheduler_id, old_records, old_rows, kept_jobs, is_deleted) VALUES (:scheduler_id, 0, 0, 0, 1)
ON CONFLICT (scheduler_id) DO UPDATE SET is_deleted = 1;

-- name: abandoned_histories
-- List the deleted schedulers that still have a history.
-- params: page small
SELECT scheduler_id FROM tick_histories WHERE is_deleted = 1 AND scheduler_id > 0 ORDER BY scheduler_id LIMIT :page;

-- name: delete_history
-- Delete the size of a history that is empty.
-- params: scheduler_id int
DELETE FROM tick_histories WHERE scheduler_id = :scheduler_id;

-- name: recount_clear_histories
-- Forget the sizes of all histories.
DELETE FROM tick_histories;

-- name: recount_histories
-- Recompute the size of each history from its rows.
INSERT INTO tick_histories (scheduler_id, old_records, old_rows, kept_jobs, is_deleted)
SELECT scheduler_id, sum(old_records), sum(old_rows), sum(kept_jobs),
    CASE WHEN scheduler_id IN (SELECT id FROM schedulers) THEN 0 ELSE 1 END
FROM (
    SELECT scheduler_id, is_old AS old_records, is_old AS old_rows, 0 AS kept_jobs FROM ticks
    UNION ALL SELECT scheduler_id, 0, is_old, 0 FROM tick_days
    UNION ALL SELECT scheduler_id, 0, 0, job_count FROM kept_runs
) AS parts GROUP BY scheduler_id;

-- name: recount_history_totals
-- Recompute the totals of all histories. An empty database gets no row, because salvage copies into one.
INSERT INTO tick_histories (scheduler_id, old_records, old_rows, kept_jobs)
SELECT 0, old_records, old_rows, kept_jobs FROM (
    SELECT sum(old_records) AS old_records, sum(old_rows) AS old_rows, sum(kept_jobs) AS kept_jobs FROM tick_histories
) AS totals WHERE old_rows IS NOT NULL;

-- name: kept_runs_of
-- List the runs that these schedulers keep.
-- each: id int
SELECT k.flow_id, k.scheduler_id, k.state, k.job_count FROM rows CROSS JOIN kept_runs AS k ON k.scheduler_id = :id;

-- name: scheduled_flow_sizes
-- Count the jobs of each of these flows whose scheduler still exists.
-- each: id int
SELECT r.id, (SELECT count(*) FROM jobs AS j WHERE j.flow_id = r.id AND j.flow_id IS NOT NULL)
FROM rows CROSS JOIN jobs AS r ON r.id = :id CROSS JOIN schedulers AS s ON s.id = r.scheduler_id + 0;

-- name: put_kept_runs
-- Keep runs.
-- rows: flow_id int, scheduler_id int, state int, job_count int
INSERT INTO kept_runs (flow_id, scheduler_id, state, job_count)
SELECT :flow_id, :scheduler_id, :state, :job_count FROM rows WHERE true;

-- name: delete_kept_runs
-- Stop keeping runs.
-- each: id int
DELETE FROM kept_runs WHERE flow_id IN (SELECT :id FROM rows);

-- name: release_kept_runs
-- Unpin the jobs that are kept without a time limit in these flows.
-- each: id int
UPDATE jobs SET UNPINNED WHERE flow_id IN (SELECT :id FROM rows) AND flow_id IS NOT NULL AND graph_completed_at + 0 = 0
RETURNING queue_id, state, prune_at;

-- name: jobs_of_kept_runs
-- Select the jobs that are part of a kept run whose root still exists.
-- each: id int
SELECT j.id FROM rows CROSS JOIN jobs AS j ON j.id = :id CROSS JOIN kept_runs AS k ON k.flow_id = coalesce(j.flow_id, 0)
CROSS JOIN jobs AS r ON r.id = k.flow_id;
