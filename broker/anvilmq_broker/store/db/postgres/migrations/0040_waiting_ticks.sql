-- What a tick waits for. See `Waits`. A repair's mark was 1, and keeps that value and its index.
ALTER TABLE ticks RENAME COLUMN is_marked TO waits;
-- next
-- When a waiting tick became due, including its jitter.
ALTER TABLE ticks ADD COLUMN due_ms bigint;
-- next
-- The ticks that wait for their regular runs. The broker moves each `schedulers.backlog` here at startup, because SQL
-- lacks time zones.
CREATE INDEX ticks_waiting ON ticks (scheduler_id, tick_ms) WHERE waits > 1;
-- next
-- Why a tick was skipped, or its run was replaced. See `Cause`.
ALTER TABLE ticks ADD COLUMN cause bigint;
-- next
UPDATE ticks SET cause = 7 WHERE outcome = 4 AND message = 'a later run replaced it';
-- next
-- The numbers of a day's undone ticks that affect its health. See `Severity`.
ALTER TABLE tick_days ADD COLUMN notable bigint NOT NULL DEFAULT 0;
-- next
ALTER TABLE tick_days ADD COLUMN lost bigint NOT NULL DEFAULT 0;
-- next
UPDATE tick_days SET notable = failed + missed WHERE failed <> 0 OR missed <> 0;
-- next
UPDATE tick_days SET notable = tick_days.notable + c.ticks FROM (
    SELECT scheduler_id, day, count(*) AS ticks FROM ticks WHERE outcome = 4 AND open_runs = 0 AND cause IS NULL
    GROUP BY scheduler_id, day
) AS c WHERE tick_days.scheduler_id = c.scheduler_id AND tick_days.day = c.day;
-- next
-- For how long a run holds each later tick back, before the concurrency policy applies to that tick.
ALTER TABLE tick_runs ADD COLUMN delay_ms bigint NOT NULL DEFAULT 0;
-- next
ALTER TABLE manual_runs ADD COLUMN delay_ms bigint NOT NULL DEFAULT 0;
-- next
-- How a manual run relates to its tick. See `Link`: 2 is same, and 3 is maybe.
ALTER TABLE manual_runs ADD COLUMN link bigint NOT NULL DEFAULT 3;
-- next
UPDATE manual_runs SET link = 2 WHERE tick_ms <> 0 AND kind IN (1, 2);
-- next
-- A repetition (3) was matched even if it had another time than the run that it repeated.
UPDATE manual_runs SET link = 2 WHERE tick_ms <> 0 AND kind = 3 AND (at_ms = tick_ms OR EXISTS (
    SELECT 1 FROM manual_runs AS m WHERE m.scheduler_id = manual_runs.scheduler_id AND m.tick_ms = manual_runs.tick_ms
    AND m.at_ms = manual_runs.at_ms AND m.link = 2
));
-- next
-- Each other run may have done the work of the latest tick before it, unless that tick is done (2).
UPDATE manual_runs SET tick_ms = coalesce((
    SELECT CASE WHEN t.outcome <> 2 AND coalesce(t.last_ms, t.tick_ms) <= manual_runs.at_ms THEN coalesce(t.last_ms, t.tick_ms) END
    FROM ticks AS t WHERE t.scheduler_id = manual_runs.scheduler_id AND t.tick_ms <= manual_runs.at_ms
    ORDER BY t.tick_ms DESC LIMIT 1
), 0) WHERE tick_ms = 0 AND at_ms <= created_ms;
