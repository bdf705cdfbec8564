-- name: export_jobs
-- Export the ID of every job.
SELECT id FROM jobs ORDER BY id;

-- name: export_attempts
-- Export all attempts.
SELECT
    job_id, number, start, worker_id, started_at, ended_at, outcome, error_type, error_message, error_stack, error_details,
    token, settle_outcome, answer
FROM attempts ORDER BY job_id, start;

-- name: export_log_lines
-- Export the logs of all jobs.
SELECT job_id, line, at_ms, level, attempt, text FROM job_logs ORDER BY job_id, line;

-- name: export_receipts
-- Export all receipts.
SELECT queue_id, name, key, singleton, job_id, job_created_ms, digest, created_ms, expires_at, content_hash
FROM receipts;

-- name: export_producers
-- Export all producers.
SELECT producer_id, seq, answer, used_at FROM producers ORDER BY producer_id;

-- name: export_events
-- Export all events.
SELECT first, at_ms, body FROM events ORDER BY first;

-- name: export_ticks
-- Export the records of scheduled times that have fired.
SELECT scheduler_id, tick_ms, fired_at, job_id FROM ticks ORDER BY scheduler_id, tick_ms;

-- name: export_triggers
-- Export the records of manually triggered scheduler runs.
SELECT scheduler_id, run_key, job_id, job_created_ms, at_ms, is_flow FROM triggers ORDER BY scheduler_id, run_key;

-- name: export_edges
-- Export all links between parent and child jobs.
SELECT parent_id, child_id, key, policy, held FROM edges ORDER BY parent_id, child_id;

-- name: export_flows
-- Export all flows.
SELECT root_id, coalesce(template, ''), coalesce(parameters, '') FROM flows ORDER BY root_id;

-- name: export_templates
-- Export all templates.
SELECT name, content_hash, owner, spec, created_ms, updated_ms FROM templates ORDER BY name;
