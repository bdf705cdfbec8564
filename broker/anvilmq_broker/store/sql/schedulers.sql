-- name: get_scheduler
-- Load a scheduler by name.
-- params: name text
-- returns: SchedulerRow
SELECT SCHEDULER_COLUMNS
FROM schedulers AS s INNER JOIN scheduler_specs AS c ON c.scheduler_id = s.id
WHERE s.name = :name;

-- name: get_schedulers
-- Load schedulers by name.
-- each: name text
-- returns: SchedulerRow
SELECT SCHEDULER_COLUMNS
FROM rows CROSS JOIN schedulers AS s ON s.name = :name CROSS JOIN scheduler_specs AS c ON c.scheduler_id = s.id;

-- name: get_due_schedulers
-- Load schedulers by UID, each after the last tick that has a record, and the end of its wait for a resource.
-- rows: uid text
-- returns: DueSchedulerRow(SchedulerRow)
SELECT SCHEDULER_COLUMNS, (
    SELECT coalesce(t.last_ms, t.tick_ms) FROM ticks AS t WHERE t.scheduler_id = s.id ORDER BY t.tick_ms DESC LIMIT 1
) AS last_recorded_ms, s.waited_until_ms
FROM rows CROSS JOIN schedulers AS s ON s.uid = :uid CROSS JOIN scheduler_specs AS c ON c.scheduler_id = s.id;

-- name: schedulers_after
-- Get a page of schedulers, ordered by UID.
-- params: after text, page small
-- returns: SchedulerRow
SELECT SCHEDULER_COLUMNS
FROM schedulers AS s INNER JOIN scheduler_specs AS c ON c.scheduler_id = s.id
WHERE s.uid > :after ORDER BY s.uid LIMIT :page;

-- name: all_due
-- Load a page of the schedulers at startup, each with its timer.
-- params: after int, page small
-- returns: SchedulerTimerRow(SchedulerRow)
SELECT SCHEDULER_COLUMNS, s.due_ms
FROM schedulers AS s INNER JOIN scheduler_specs AS c ON c.scheduler_id = s.id WHERE s.id > :after ORDER BY s.id LIMIT :page;

-- name: scheduler_sizes
-- Get the size of each scheduler's definition, without loading it.
-- rows: uid text
SELECT s.uid, length(c.spec)
FROM rows CROSS JOIN schedulers AS s ON s.uid = :uid CROSS JOIN scheduler_specs AS c ON c.scheduler_id = s.id;

-- name: insert_scheduler
-- Create a scheduler. `save_schedulers` then fills in its state.
-- params: uid text, name text, now_ms int
-- returns: value
INSERT INTO schedulers (uid, name, anchor_ms, created_ms, updated_ms) VALUES (:uid, :name, :now_ms, :now_ms, :now_ms)
RETURNING id;

-- name: put_scheduler_spec
-- Store a scheduler's spec and owner.
-- params: scheduler_id int, name text, content_hash text, owner_kind text?, owner_namespace text?, owner_name text?, owner blob?
-- params: spec blob
INSERT INTO scheduler_specs (scheduler_id, name, content_hash, owner_kind, owner_namespace, owner_name, owner, spec)
VALUES (:scheduler_id, :name, :content_hash, :owner_kind, :owner_namespace, :owner_name, :owner, :spec)
ON CONFLICT (scheduler_id) DO UPDATE SET
    content_hash = excluded.content_hash, owner_kind = excluded.owner_kind, owner_namespace = excluded.owner_namespace,
    owner_name = excluded.owner_name, owner = excluded.owner, spec = excluded.spec;

-- name: set_scheduler_owner
-- Update the details of a scheduler's owner.
-- params: name text, owner blob
UPDATE scheduler_specs SET owner = :owner WHERE scheduler_id = (SELECT id FROM schedulers WHERE name = :name);

-- name: end_scheduler_wait
-- Record when a restored scheduler stopped waiting for its resource.
-- params: id int, now_ms int
UPDATE schedulers SET waited_until_ms = :now_ms WHERE id = :id;

-- name: set_scheduler_target
-- Copy a scheduler's queue or template, and its `after`, from its spec. They are indexed, so a tick does not write them.
-- params: id int, queue text?, template text?, runs_after text?
UPDATE schedulers SET queue = :queue, template = :template, runs_after = :runs_after WHERE id = :id;

-- name: list_dependents
-- Get the first schedulers that run after another. Only those that have `after` are examined.
-- params: spaced_name text, page small
SELECT name FROM schedulers INDEXED BY schedulers_with_inputs
WHERE runs_after IS NOT NULL AND instr(runs_after, :spaced_name) > 0 ORDER BY name LIMIT :page;

-- name: save_schedulers
-- Save the tick times and counters of schedulers. Suspending or rescheduling one forgets the run that it still owes.
-- rows: id int, suspended small, anchor_ms int, next_tick int?, due_ms int?, last_tick int?, last_job_id int?
-- rows: last_job_created_ms int?, run_count int, skipped_count int, missed_count int, problem_reason text?
-- rows: problem_message text?, updated_ms int, last_is_flow small, overdue_after_ms int, first_unfired int?
UPDATE schedulers SET
    suspended = :suspended, anchor_ms = :anchor_ms, next_tick = :next_tick, due_ms = :due_ms, last_tick = :last_tick,
    last_job_id = :last_job_id, last_job_created_ms = :last_job_created_ms, run_count = :run_count,
    skipped_count = :skipped_count, missed_count = :missed_count, problem_reason = :problem_reason,
    problem_message = :problem_message, updated_ms = :updated_ms,
    last_is_flow = :last_is_flow, overdue_after_ms = :overdue_after_ms,
    expected_tick = CASE
        WHEN :suspended = 1 OR schedulers.anchor_ms <> :anchor_ms THEN :first_unfired
        WHEN schedulers.updated_ms <> :updated_ms AND expected_tick > :updated_ms THEN :first_unfired
        ELSE coalesce(expected_tick, :first_unfired)
    END
FROM rows WHERE schedulers.id = :id;

-- name: schedulers_of_queue
-- Get the first schedulers whose job is in a queue.
-- params: queue text, page small
-- returns: SchedulerRow
SELECT SCHEDULER_COLUMNS
FROM schedulers AS s INNER JOIN scheduler_specs AS c ON c.scheduler_id = s.id
WHERE s.queue = :queue AND s.queue IS NOT NULL ORDER BY s.name LIMIT :page;

-- name: owned_scheduler_of_queue
-- Get a scheduler that has an owner and whose job is in a queue.
-- params: queue text
-- returns: SchedulerRow
SELECT SCHEDULER_COLUMNS
FROM schedulers AS s CROSS JOIN scheduler_specs AS c ON c.scheduler_id = s.id
WHERE s.queue = :queue AND s.queue IS NOT NULL AND c.owner IS NOT NULL ORDER BY s.name LIMIT 1;

-- name: delete_scheduler
-- Delete a scheduler. Its jobs remain, and pruning removes its ticks and triggers later.
-- params: id int
DELETE FROM schedulers WHERE id = :id;

-- name: open_runs
-- List the unfinished jobs of these schedulers.
-- rows: scheduler_id int
-- returns: OpenJobRow
SELECT OPEN_JOB_COLUMNS
FROM rows CROSS JOIN schedulers AS s ON s.id = :scheduler_id CROSS JOIN jobs AS j ON j.scheduler_id = s.id
LEFT JOIN tick_runs AS l ON l.job_id = coalesce(j.flow_id, j.id)
WHERE j.scheduler_id IS NOT NULL AND j.state IN (WAITING, DELAYED, ACTIVE, WAITING_CHILDREN);

-- name: open_run
-- Do the same for one run, which may be a retried backfill.
-- params: scheduler_id int, root_id int
-- returns: OpenJobRow
SELECT OPEN_JOB_COLUMNS FROM schedulers AS s CROSS JOIN jobs AS j ON j.id = :root_id
LEFT JOIN tick_runs AS l ON l.job_id = :root_id WHERE s.id = :scheduler_id AND j.flow_id IS NULL AND j.state + 0 < COMPLETED
UNION ALL
SELECT OPEN_JOB_COLUMNS FROM schedulers AS s CROSS JOIN jobs AS j ON j.flow_id = :root_id
LEFT JOIN tick_runs AS l ON l.job_id = :root_id WHERE s.id = :scheduler_id AND j.flow_id IS NOT NULL AND j.state + 0 < COMPLETED;

-- name: run_has_started
-- Find a job of a run that a worker has started since a time.
-- params: root_id int, since_ms int
SELECT j.id FROM jobs AS j WHERE j.id = :root_id AND j.starts > 0 AND j.started_at >= :since_ms
UNION ALL
SELECT j.id FROM jobs AS j WHERE j.flow_id = :root_id AND j.flow_id IS NOT NULL AND j.starts > 0 AND j.started_at + 0 >= :since_ms
LIMIT 1;

-- name: started_flows
-- Select those flows in which a worker has started a job.
-- each: id int
SELECT :id FROM rows WHERE (
    SELECT j.id FROM jobs AS j WHERE j.flow_id = :id AND j.flow_id IS NOT NULL AND j.starts > 0 LIMIT 1
) IS NOT NULL;

-- name: overrun_before
-- Get the run of the tick before this regular (1) run's, if it was delayed and was then cancelled (4) by a replacement.
-- params: root_id int
SELECT p.job_id FROM tick_runs AS l CROSS JOIN ticks AS t ON t.scheduler_id = l.scheduler_id AND t.tick_ms = (
    SELECT e.tick_ms FROM ticks AS e WHERE e.scheduler_id = l.scheduler_id AND e.tick_ms < l.tick_ms ORDER BY e.tick_ms DESC LIMIT 1
) CROSS JOIN tick_runs AS p ON p.job_id = t.job_id
WHERE l.job_id = :root_id AND l.source = 1 AND p.delay_ms > 0
AND (t.open_runs > 0 OR (t.outcome = 4 AND t.cause IS NOT NULL));

-- name: end_delays
-- Stop these runs from holding later ticks back.
-- each: id int
UPDATE tick_runs SET delay_ms = 0 WHERE job_id IN (SELECT :id FROM rows);

-- name: get_triggers
-- Get the runs that were triggered with these run keys.
-- params: scheduler_id int
-- each: run_key text
-- returns: TriggerRow
SELECT t.run_key, t.job_id, t.job_created_ms, t.at_ms, t.is_flow
FROM rows CROSS JOIN triggers AS t ON t.scheduler_id = :scheduler_id AND t.run_key = :run_key;

-- name: put_trigger
-- Record the run for a run key, replacing an expired record.
-- params: scheduler_id int, run_key text, job_id int, job_created_ms int, at_ms int, is_flow small
INSERT INTO triggers (scheduler_id, run_key, job_id, job_created_ms, at_ms, is_flow)
VALUES (:scheduler_id, :run_key, :job_id, :job_created_ms, :at_ms, :is_flow)
ON CONFLICT (scheduler_id, run_key) DO UPDATE SET
    job_id = excluded.job_id, job_created_ms = excluded.job_created_ms, at_ms = excluded.at_ms,
    is_flow = excluded.is_flow;

-- name: list_scheduler_names
-- Get a page of scheduler names, targets and sizes, within a range of names.
-- params: after text, from_name text, below_name text, page small
-- not null: spec_bytes
SELECT s.name, s.queue, s.template, (SELECT length(c.spec) FROM scheduler_specs AS c WHERE c.scheduler_id = s.id) AS spec_bytes
FROM schedulers AS s WHERE s.name > :after AND s.name >= :from_name AND s.name < :below_name ORDER BY s.name LIMIT :page;

-- name: get_listed_schedulers
-- Load schedulers by name, each after the state and due time of its last run.
-- rows: name text
-- returns: ListedSchedulerRow(SchedulerRow)
SELECT SCHEDULER_COLUMNS, j.state AS last_run_state, DUE_AT AS last_run_due_at
FROM rows CROSS JOIN schedulers AS s ON s.name = :name CROSS JOIN scheduler_specs AS c ON c.scheduler_id = s.id
LEFT JOIN jobs AS j ON j.id = s.last_job_id AND j.created_ms = s.last_job_created_ms;

-- name: list_scheduler_ticks
-- Get a page of schedulers with their next ticks and the states of their last runs.
-- params: after text, page small
-- returns: SchedulerTickRow
SELECT s.name, s.queue, s.template, FIRST_UNFIRED AS next_tick_ms, j.state AS last_run_state, DUE_AT AS last_run_due_at
FROM schedulers AS s LEFT JOIN jobs AS j ON j.id = s.last_job_id AND j.created_ms = s.last_job_created_ms
WHERE s.name > :after ORDER BY s.name LIMIT :page;

-- name: list_owned
-- Get a page of the schedulers that have an owner.
-- params: kind text, namespace text, owner_name text, name text, page small
-- returns: OwnedSchedulerRow
-- not null: owner_namespace, owner_name, owner
SELECT
    c.owner_kind, c.owner_namespace, c.owner_name, c.name, c.owner, FIRST_UNFIRED AS next_tick_ms, s.last_tick, s.last_job_id,
    s.last_job_created_ms, s.problem_reason, s.problem_message, s.last_is_flow
FROM scheduler_specs AS c CROSS JOIN schedulers AS s ON s.id = c.scheduler_id
WHERE c.owner_kind IS NOT NULL
AND (c.owner_kind, c.owner_namespace, c.owner_name, c.name) > (:kind, :namespace, :owner_name, :name)
ORDER BY c.owner_kind, c.owner_namespace, c.owner_name, c.name LIMIT :page;

-- name: job_state
-- Get the columns that determine a job's reported state.
-- params: id int, created_ms int
SELECT j.state, DUE_AT FROM jobs AS j WHERE j.id = :id AND j.created_ms = :created_ms;

-- name: recent_ticks
-- List the jobs that a scheduler's latest ticks created.
-- params: scheduler_id int, page small
SELECT coalesce(job_id, latest_id) FROM ticks WHERE scheduler_id = :scheduler_id AND waits + 0 <= 1
ORDER BY tick_ms DESC LIMIT :page;

-- name: recent_triggers
-- List the jobs of a scheduler's manual runs. They are the latest ones if the run keys start with a timestamp.
-- params: scheduler_id int, page small
SELECT job_id FROM triggers WHERE scheduler_id = :scheduler_id ORDER BY run_key DESC LIMIT :page;

-- name: old_triggers
-- List expired run keys.
-- params: until int, page small
SELECT scheduler_id, run_key FROM triggers WHERE at_ms <= :until ORDER BY at_ms LIMIT :page;

-- name: delete_triggers
-- Delete run keys.
-- rows: scheduler_id int, run_key text
DELETE FROM triggers WHERE rowid IN (
    SELECT t.rowid FROM rows CROSS JOIN triggers AS t ON t.scheduler_id = :scheduler_id AND t.run_key = :run_key
);

-- name: other_open_run
-- Find an unfinished job of a scheduler that is not part of the given run.
-- params: scheduler_id int, root_id int
SELECT j.id FROM jobs AS j
WHERE j.scheduler_id = :scheduler_id AND j.scheduler_id IS NOT NULL AND j.state IN (WAITING, DELAYED, ACTIVE, WAITING_CHILDREN)
AND coalesce(j.flow_id, j.id) <> :root_id LIMIT 1;
