-- name: export_jobs
-- Export the ID of every job.
SELECT id FROM jobs ORDER BY id;

-- name: export_attempts
-- Export all attempts.
-- returns: ExportedAttemptRow(AttemptRow)
SELECT
    job_id, number, start, worker_id, started_at, ended_at, outcome, handler_returned, error_type, error_message, error_stack, error_details,
    token, settle_outcome, answer
FROM attempts ORDER BY job_id, start;

-- name: export_log_lines
-- Export the logs of all jobs.
-- returns: tuples
SELECT job_id, line, at_ms, level, attempt, text FROM job_logs ORDER BY job_id, line;

-- name: export_receipts
-- Export all receipts.
-- returns: ExportedReceiptRow(ReceiptRow)
SELECT queue_id, name, key, singleton, job_id, job_created_ms, digest, created_ms, expires_at, content_hash
FROM receipts;

-- name: export_producers
-- Export all producers.
SELECT producer_id, seq, answer, used_at FROM producers ORDER BY producer_id;

-- name: export_events
-- Export all events.
SELECT first, at_ms, body FROM events ORDER BY first;

-- name: export_ticks
-- Export the records of ticks.
-- returns: tuples
SELECT TICK_COLUMNS FROM ticks AS t ORDER BY t.scheduler_id, t.tick_ms;

-- name: export_tick_runs
-- Export the links from backfills, retries and repairs to their ticks.
-- returns: tuples
SELECT job_id, scheduler_id, tick_ms, source, started_ms, delay_ms FROM tick_runs ORDER BY job_id;

-- name: export_manual_runs
-- Export the runs that were started outside their schedules.
-- returns: tuples
SELECT MANUAL_RUN_COLUMNS, m.delay_ms FROM manual_runs AS m ORDER BY m.scheduler_id, m.job_id;

-- name: export_past_timings
-- Export the schedules from before edits.
SELECT scheduler_id, until_ms, timing FROM past_timings ORDER BY scheduler_id, until_ms;

-- name: export_tick_days
-- Export the daily counts of ticks.
-- returns: tuples
SELECT scheduler_id, day, unfinished, completed, failed, cancelled, skipped, missed, is_old, notable, lost FROM tick_days
ORDER BY scheduler_id, day;

-- name: export_tick_histories
-- Export the sizes of the histories that are not empty.
SELECT scheduler_id, old_records, old_rows, kept_jobs FROM tick_histories WHERE old_rows + kept_jobs <> 0
ORDER BY scheduler_id;

-- name: export_kept_runs
-- Export the runs that schedulers keep.
SELECT flow_id, scheduler_id, state, job_count FROM kept_runs ORDER BY flow_id;

-- name: export_triggers
-- Export the records of manually triggered scheduler runs.
-- returns: tuples
SELECT scheduler_id, run_key, job_id, job_created_ms, at_ms, is_flow FROM triggers ORDER BY scheduler_id, run_key;

-- name: export_edges
-- Export all links between parent and child jobs.
-- returns: tuples
SELECT parent_id, child_id, key, policy, held FROM edges ORDER BY parent_id, child_id;

-- name: export_flows
-- Export all flows.
SELECT root_id, coalesce(template, ''), coalesce(parameters, '') FROM flows ORDER BY root_id;

-- name: export_templates
-- Export all templates.
-- returns: TemplateRow
SELECT name, content_hash, owner, spec, created_ms, updated_ms FROM templates ORDER BY name;

-- name: export_run_records
-- Export the records of FlowRuns.
-- returns: tuples
SELECT RUN_RECORD_COLUMNS FROM run_records AS r ORDER BY r.namespace, r.name;
