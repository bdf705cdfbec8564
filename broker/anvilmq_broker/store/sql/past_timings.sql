-- name: list_past_timings
-- Get the schedules that a scheduler had before its edits, oldest first.
-- params: scheduler_id int
SELECT until_ms, timing FROM past_timings WHERE scheduler_id = :scheduler_id ORDER BY until_ms;

-- name: insert_past_timing
-- Record the schedule that an edit ends. One that lasted less than a millisecond had no ticks.
-- params: scheduler_id int, until_ms int, timing text
INSERT INTO past_timings (scheduler_id, until_ms, timing) VALUES (:scheduler_id, :until_ms, :timing)
ON CONFLICT (scheduler_id, until_ms) DO NOTHING;

-- name: trim_past_timings
-- Keep only a number of a scheduler's latest schedules.
-- params: scheduler_id int, kept small
DELETE FROM past_timings WHERE scheduler_id = :scheduler_id AND until_ms <= (
    SELECT p.until_ms FROM past_timings AS p WHERE p.scheduler_id = :scheduler_id
    ORDER BY p.until_ms DESC LIMIT 1 OFFSET :kept
);

-- name: past_timings_of
-- Get the schedules that these schedulers had before their edits.
-- each: name text
SELECT s.name, s.id, p.until_ms, p.timing
FROM rows CROSS JOIN schedulers AS s ON s.name = :name CROSS JOIN past_timings AS p ON p.scheduler_id = s.id;
