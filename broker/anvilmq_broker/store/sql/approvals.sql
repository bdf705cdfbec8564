-- name: waiting_approvals
-- Get a page of the steps that may be waiting for a signal, newest flow first. A loop that is about to finish also matches.
-- params: flow_id int, before int, first_flow_id int, first_id int, page small
-- not null: flow_id
SELECT j.flow_id, j.id, j.queue_id, s.info
FROM jobs AS j INDEXED BY jobs_approvals CROSS JOIN graph_steps AS s ON s.job_id = j.id
WHERE j.state = WAITING_CHILDREN AND j.pending = 1 AND j.started_at IS NOT NULL AND j.traits & FLAG_CONTROL_NODE <> 0
    AND (j.flow_id, j.id) < (:flow_id, :before) AND (j.flow_id, j.id) >= (:first_flow_id, :first_id)
ORDER BY j.flow_id DESC, j.id DESC LIMIT :page;

-- name: flow_approvals
-- List the steps of these flows that may be waiting for a signal.
-- each: flow_id int
SELECT j.flow_id, s.info
FROM rows CROSS JOIN jobs AS j INDEXED BY jobs_approvals CROSS JOIN graph_steps AS s ON s.job_id = j.id
WHERE j.flow_id = :flow_id AND j.state = WAITING_CHILDREN AND j.pending = 1 AND j.started_at IS NOT NULL
    AND j.traits & FLAG_CONTROL_NODE <> 0;

-- name: flow_roots
-- Get the columns of `newest_flows` for these flows.
-- each: flow_id int
-- returns: FlowRootRow
SELECT f.root_id, j.queue_id, j.state, DUE_AT AS due_at, coalesce(f.template, '') AS template, j.created_ms
FROM rows CROSS JOIN flows AS f ON f.root_id = :flow_id CROSS JOIN jobs AS j ON j.id = f.root_id;

-- name: approval_inputs
-- List the first steps that a step depends on, each with its result unless that is too large.
-- params: step_id int, max_bytes small, page small
-- returns: StepDataRow
SELECT s.name, j.id, j.created_ms, j.queue_id, j.state, length(r.data) AS size, r.content_type,
    CASE WHEN length(r.data) <= :max_bytes THEN r.data END AS data
FROM graph_dependencies AS d CROSS JOIN graph_steps AS s ON s.job_id = d.dependency_id CROSS JOIN jobs AS j ON j.id = s.job_id
LEFT JOIN results AS r ON r.job_id = j.id
WHERE d.step_id = :step_id ORDER BY d.dependency_id LIMIT :page;

-- name: approval_dependents
-- List some of the steps that depend on a step, each with its payload unless that is too large.
-- params: step_id int, max_bytes small, page small
-- returns: DependentStepRow(StepDataRow)
SELECT s.name, j.id, j.created_ms, j.queue_id, j.state, length(b.data) AS size, b.content_type,
    CASE WHEN length(b.data) <= :max_bytes THEN b.data END AS data, s.info
FROM graph_dependencies AS d CROSS JOIN graph_steps AS s ON s.job_id = d.step_id CROSS JOIN jobs AS j ON j.id = s.job_id
CROSS JOIN job_bodies AS b ON b.job_id = j.id
WHERE d.dependency_id IN (:step_id) ORDER BY d.dependency_id LIMIT :page;

-- name: set_decision
-- Record who decided an approval.
-- params: job_id int, decision blob
UPDATE graph_steps SET decision = :decision WHERE job_id = :job_id;

-- name: clear_decisions
-- Delete the decisions and the clean-up clocks of nodes that are being retried.
-- each: id int
UPDATE graph_steps SET decision = NULL, cleanup_left_ms = NULL, cleanup_pause_left_ms = NULL
WHERE job_id IN (SELECT :id FROM rows) AND (decision IS NOT NULL OR cleanup_pause_left_ms IS NOT NULL);

-- name: get_decisions
-- Get the decisions of these approvals.
-- each: id int
SELECT s.job_id, s.decision FROM rows CROSS JOIN graph_steps AS s ON s.job_id = :id WHERE s.decision IS NOT NULL;

-- name: item_states
-- Get the state of each item of these loops.
-- each: id int
SELECT e.parent_id, j.state, DUE_AT FROM rows CROSS JOIN edges AS e ON e.parent_id = :id CROSS JOIN jobs AS j ON j.id = e.child_id;
