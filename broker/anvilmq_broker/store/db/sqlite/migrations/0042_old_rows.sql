-- Fills in what earlier schemas left out. The Python step completes the dead letters.
-- A delay without `delayed_at` began when an attempt or a child ended. States 2 and 4 are delayed and waiting for
-- children. A job that has not started and has an absolute time (traits 1, without 256) has no delay.
UPDATE jobs SET delayed_at = (
    SELECT max(ends.at_ms) FROM (
        SELECT a.ended_at AS at_ms FROM attempts AS a WHERE a.job_id = jobs.id AND a.start = jobs.starts
        UNION ALL SELECT c.finished_at FROM edges AS e JOIN jobs AS c ON c.id = e.child_id WHERE e.parent_id = jobs.id
    ) AS ends
)
WHERE queue_id IN (SELECT id FROM queues) AND state IN (2, 4) AND delayed_at IS NULL
AND (starts > 0 OR (state = 2 AND flow_id IS NOT NULL AND traits & 257 <> 1));
-- next
-- A template's run was for its tick, or else for its creation time in UTC. A tick's time zone stays unknown.
UPDATE flows SET
    run_time_ms = coalesce(flows.run_time_ms, j.tick_ms, j.created_ms),
    time_zone = coalesce(flows.time_zone, CASE WHEN j.tick_ms IS NULL THEN 'Etc/UTC' END)
FROM jobs AS j
WHERE j.id = flows.root_id AND flows.template <> '' AND (flows.run_time_ms IS NULL OR flows.time_zone IS NULL);
-- next
-- The counters can be wrong unless the last broker recorded its epoch, which began with schema 23.
INSERT INTO meta (key, value) SELECT 'recount_requested', '' FROM engine
WHERE epoch > 0 AND NOT EXISTS (SELECT 1 FROM meta WHERE key = 'counted_epoch' AND value = CAST(engine.epoch AS text));
-- next
DELETE FROM meta WHERE key = 'counted_epoch';
