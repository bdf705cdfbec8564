-- name: insert_task
-- Record work for a later transaction.
-- params: id int, step blob, payload blob
INSERT INTO pending_steps (id, step, payload) VALUES (:id, :step, :payload);

-- name: take_task
-- Delete a deferred task and return its payload.
-- params: id int
-- returns: value
DELETE FROM pending_steps WHERE id = :id RETURNING payload;

-- name: all_tasks
-- Load the deferred tasks at startup.
SELECT id, step FROM pending_steps WHERE id > 0 ORDER BY id;
