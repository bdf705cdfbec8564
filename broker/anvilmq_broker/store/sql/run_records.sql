-- name: list_run_records
-- Get a page of a namespace's records.
-- params: namespace text, after text, page small
-- returns: RunRecordRow
SELECT RUN_RECORD_COLUMNS FROM run_records AS r WHERE r.namespace = :namespace AND r.name > :after ORDER BY r.name LIMIT :page;

-- name: list_run_records_not_kept
-- Get a page of a namespace's records that end with their FlowRuns.
-- params: namespace text, after text, page small
-- returns: RunRecordRow
SELECT RUN_RECORD_COLUMNS FROM run_records AS r INDEXED BY run_records_not_kept
WHERE r.namespace = :namespace AND r.name > :after AND r.is_kept = 0 ORDER BY r.name LIMIT :page;

-- name: get_run_records
-- Get the records of these FlowRuns.
-- rows: namespace text, name text
-- returns: RunRecordRow
SELECT RUN_RECORD_COLUMNS FROM rows CROSS JOIN run_records AS r WHERE r.namespace = :namespace AND r.name = :name;

-- name: put_run_records
-- Create or replace records.
-- rows: namespace text, name text, uid text, template text, spec_hash text, flow_id int, flow_created_ms int, state int
-- rows: finish_message text, finished_ms int, is_kept int, failure_reason text, taken_over_ms int
INSERT INTO run_records (
    namespace, name, uid, template, spec_hash, flow_id, flow_created_ms, state, finish_message, finished_ms, is_restored,
    is_kept, failure_reason, taken_over_ms
)
SELECT :namespace, :name, :uid, :template, :spec_hash, :flow_id, :flow_created_ms, :state, :finish_message, :finished_ms, 0,
    :is_kept, :failure_reason, :taken_over_ms
FROM rows WHERE true
ON CONFLICT (namespace, name) DO UPDATE SET
    uid = excluded.uid, template = excluded.template, spec_hash = excluded.spec_hash, flow_id = excluded.flow_id,
    flow_created_ms = excluded.flow_created_ms, state = excluded.state, finish_message = excluded.finish_message,
    finished_ms = excluded.finished_ms, is_restored = 0, is_kept = excluded.is_kept,
    failure_reason = excluded.failure_reason, taken_over_ms = excluded.taken_over_ms;

-- name: delete_run_record
-- Delete a record, unless it belongs to another resource or may still be taken over.
-- The concatenation keeps PostgreSQL from searching the index of flows for the UID.
-- params: namespace text, name text, uid text
DELETE FROM run_records WHERE namespace = :namespace AND name = :name AND uid || '' = :uid AND is_restored = 0 AND is_kept = 0;

-- name: link_run_record
-- Give a FlowRun's record its flow, if it has none.
-- params: uid text, template text, flow_id int, flow_created_ms int
UPDATE run_records SET flow_id = :flow_id, flow_created_ms = :flow_created_ms
WHERE flow_id = 0 AND uid = :uid AND template = :template;

-- name: copy_run_outcomes
-- Copy the outcomes of these flows to their records. A restore can reuse a number, so the creation time must match too.
-- each: flow_id int
UPDATE run_records SET
    state = CASE WHEN j.finished_at IS NULL THEN 0 ELSE j.state END,
    finish_message = CASE WHEN j.finished_at IS NULL THEN '' ELSE substr(coalesce(j.finish_message, ''), 1, 1024) END,
    finished_ms = coalesce(j.finished_at, 0)
FROM rows CROSS JOIN jobs AS j
WHERE j.id = :flow_id AND run_records.flow_id = :flow_id AND run_records.flow_created_ms = j.created_ms;

-- name: flag_restored_run_records
-- Let a recreated FlowRun take over any record of a restored database.
UPDATE run_records SET is_restored = 1 WHERE flow_id <> 0;
