-- name: recount_take_request
-- Return a row if a migration has asked for the counters to be recomputed.
DELETE FROM meta WHERE key = 'recount_requested' RETURNING key;

-- name: recount_old_failures
-- Take the jobs that a salvage has lost off the list of old failures.
DELETE FROM old_failures WHERE NOT EXISTS (SELECT 1 FROM jobs WHERE jobs.id = old_failures.job_id AND jobs.state = FAILED);

-- name: recount_pins
-- Clear the retention exemption of the jobs that no parent or group needs. Pruning pins a graph's jobs again.
UPDATE jobs SET UNPINNED WHERE pinned = 1 AND (state < COMPLETED OR NOT IS_NEEDED)
AND NOT EXISTS (SELECT 1 FROM old_failures WHERE job_id = jobs.id);

-- name: recount_clear_jobs
-- Delete the job counts.
DELETE FROM counts;

-- name: recount_jobs
-- Compute the job counts from the jobs.
INSERT INTO counts (id, jobs) SELECT id, sum(jobs) FROM (COUNTED_JOBS) AS parts GROUP BY id;

-- name: recount_clear_groups
-- Delete the group counts.
DELETE FROM group_counts;

-- name: recount_groups
-- Compute the group counts from the groups.
INSERT INTO group_counts (id, total) SELECT queue_id * 16 + state, count(*) FROM groups WHERE state > 0 GROUP BY queue_id, state;

-- name: recount_members
-- Correct each group's number of unfinished jobs.
UPDATE groups SET members = members - wrong.excess FROM (MISCOUNTED_GROUPS) AS wrong
WHERE groups.queue_id = wrong.queue_id AND groups.group_id = wrong.group_id;
