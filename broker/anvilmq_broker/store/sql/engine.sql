-- name: begin_batch
-- Check the epoch and save the clock and counters. If another broker has taken over, or the database was restored to
-- an earlier batch, the epoch becomes NULL and violates its constraint.
-- params: now_ms int, next_number int, next_front int, next_event int, epoch int, seq int
UPDATE engine SET
    epoch = CASE WHEN epoch = :epoch AND seq = :seq THEN epoch END, seq = seq + 1, now_ms = :now_ms,
    next_number = :next_number, next_front = :next_front, next_event = :next_event
WHERE id = 1;

-- name: take_epoch
-- Increment the epoch, a counter that every transaction checks, so that the previous broker can no longer write.
UPDATE engine SET epoch = epoch + 1 WHERE id = 1 RETURNING epoch, seq, now_ms, next_number, next_front, next_event;

-- name: set_counters
-- Save the counters after a batch that deleted jobs or moved jobs to the front.
-- params: next_number int, next_front int
UPDATE engine SET next_number = :next_number, next_front = :next_front WHERE id = 1 RETURNING id;

-- name: highest_job_id
-- Get the highest job ID in use.
SELECT coalesce(max(id), 0) FROM jobs;

-- name: highest_event
-- Get the number that follows the last stored event.
SELECT first + transitions FROM events WHERE first = (SELECT max(first) FROM events);

-- name: insert_events
-- Store the events of one commit as a single row.
-- params: first int, at_ms int, transitions small, body blob
INSERT INTO events (first, at_ms, transitions, body) VALUES (:first, :at_ms, :transitions, :body);

-- name: set_counts
-- Store job counts by queue and state. These are totals, not deltas, because CHECK runs before ON CONFLICT and would
-- reject a negative delta.
-- pairs: id int, jobs int
INSERT INTO counts (id, jobs) SELECT :id, :jobs
FROM rows WHERE true
ON CONFLICT (id) DO UPDATE SET jobs = excluded.jobs;

-- name: all_counts
-- Load the job counts at startup.
SELECT id, jobs FROM counts ORDER BY id;

-- name: insert_queue
-- Create a queue.
-- params: id small, name text, created_ms int
INSERT INTO queues (id, name, created_ms) VALUES (:id, :name, :created_ms);
