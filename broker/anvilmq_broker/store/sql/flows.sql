-- name: insert_edges
-- Link new children to their parents. `packed` is "<parent ID> <child key>".
-- params: policy small
-- pairs: child_id int, packed text
INSERT INTO edges (parent_id, child_id, key, policy)
SELECT packed_id(:packed), :child_id, packed_text(:packed), :policy
FROM rows WHERE true;

-- name: insert_flows
-- Register new flows.
-- rows: root_id int, template text?, parameters text?, defaults text?, template_version text?, run_time_ms int?, time_zone text?
-- rows: previous_time text?, previous_date text?
INSERT INTO flows (root_id, template, parameters, defaults, template_version, run_time_ms, time_zone, previous_time, previous_date)
SELECT :root_id, :template, :parameters, :defaults, :template_version, :run_time_ms, :time_zone, :previous_time, :previous_date
FROM rows WHERE true;

-- name: nodes_of
-- Get the position of each node in its flow. The last column has the number of children in its low 32 bits, and the
-- number of failed or cancelled children in its high bits.
-- each: id int
-- returns: NodeRow
-- not null: flow_id, flow_created_ms
SELECT
    j.id, j.flow_id, j.flow_created_ms, e.key, e.policy, e.parent_id, p.created_ms AS parent_created_ms,
    (
        SELECT count(*) + (count(CASE WHEN k.state IN (FAILED, CANCELLED) THEN 1 END) << 32)
        FROM edges AS c CROSS JOIN jobs AS k ON k.id = c.child_id WHERE c.parent_id = j.id
    ) AS packed_child_counts
FROM rows CROSS JOIN jobs AS j ON j.id = :id
LEFT JOIN edges AS e ON e.child_id = j.id LEFT JOIN jobs AS p ON p.id = e.parent_id;

-- name: free_edges
-- Stop parents from waiting for these completed children, and return only the links that changed.
-- each: id int
UPDATE edges SET held = 0 WHERE child_id IN (SELECT :id FROM rows) AND held = 1 RETURNING parent_id, child_id;

-- name: count_down
-- Reduce each parent's count of pending children, and queue those that reach zero. Skip parents that are not due yet,
-- or have options that apply when their last child finishes (`gate`). The caller handles those.
-- params: now_ms int
-- pairs: id int, freed int
-- returns: ParentRow
UPDATE jobs SET
    pending = pending - :freed, state = CASE WHEN pending = :freed THEN WAITING ELSE WAITING_CHILDREN END,
    run_at = CASE WHEN pending = :freed THEN :now_ms ELSE run_at END,
    ready_at = CASE WHEN pending = :freed AND group_id IS NULL THEN :now_ms END,
    ready_seq = CASE WHEN pending = :freed AND group_id IS NULL THEN jobs.id END
FROM rows WHERE jobs.id = :id AND state + 0 = WAITING_CHILDREN AND gate IS NULL AND run_at <= :now_ms
RETURNING id, created_ms, queue_id, name, state, attempt, group_id;

-- name: set_pending
-- Set the number of children that each parent is waiting for.
-- pairs: id int, pending int
UPDATE jobs SET pending = :pending FROM rows WHERE jobs.id = :id;

-- name: ancestor_edges
-- List the edges from jobs to their parents, and the further edges that a failure could propagate along.
-- each: id int
-- returns: EdgeRow
WITH RECURSIVE reached (parent_id, child_id, key, policy, held) AS (
    SELECT e.parent_id, e.child_id, e.key, e.policy, e.held FROM rows CROSS JOIN edges AS e ON e.child_id = :id
    UNION
    SELECT e.parent_id, e.child_id, e.key, e.policy, e.held
    FROM reached CROSS JOIN edges AS e ON e.child_id = reached.parent_id
    WHERE reached.policy = FAIL_PARENT AND reached.held = 1
)
SELECT parent_id, child_id, key, policy, held FROM reached;

-- name: fail_parent_children
-- Get the headers of those of the given children whose failure would fail a waiting parent.
-- each: id int
SELECT e.child_id, b.headers FROM rows CROSS JOIN edges AS e ON e.child_id = :id
CROSS JOIN job_bodies AS b ON b.job_id = e.child_id WHERE e.policy = FAIL_PARENT AND e.held = 1;

-- name: child_edges
-- List the children of several jobs with their failure policy and state.
-- params: page small
-- each: parent_id int
SELECT e.parent_id, e.child_id, e.policy, c.state
FROM rows CROSS JOIN edges AS e ON e.parent_id = :parent_id CROSS JOIN jobs AS c ON c.id = e.child_id LIMIT :page;

-- name: free_all_edges
-- Stop these parents from waiting for any of their children.
-- each: parent_id int
UPDATE edges SET held = 0 WHERE parent_id IN (SELECT :parent_id FROM rows) AND held = 1;

-- name: set_edges_held
-- Set whether each parent is waiting for its child.
-- rows: parent_id int, child_id int, held small
UPDATE edges SET held = :held FROM rows WHERE edges.parent_id = :parent_id AND edges.child_id = :child_id;

-- name: flow_edges
-- List the parent and queue of every child in a flow.
-- params: flow_id int
SELECT j.id, e.parent_id, j.queue_id FROM jobs AS j CROSS JOIN edges AS e ON e.child_id = j.id
WHERE j.flow_id = :flow_id AND j.flow_id IS NOT NULL;

-- name: edges_above
-- List the edges from these jobs up to their roots, each with a flag that is not 0 if the parent is an owner.
-- each: id int
WITH RECURSIVE reached (id) AS (
    SELECT :id FROM rows UNION SELECT e.parent_id FROM reached CROSS JOIN edges AS e ON e.child_id = reached.id
)
SELECT e.child_id, e.parent_id, e.key, p.traits & FLAG_OWNER
FROM reached CROSS JOIN edges AS e ON e.child_id = reached.id CROSS JOIN jobs AS p ON p.id = e.parent_id;

-- name: subtree_edges
-- List the parent and queue of every child of several jobs.
-- each: parent_id int
SELECT e.child_id, e.parent_id, c.queue_id
FROM rows CROSS JOIN edges AS e ON e.parent_id = :parent_id CROSS JOIN jobs AS c ON c.id = e.child_id;

-- name: children_by_key
-- Find children by their parents and keys.
-- rows: parent_id int, key text
SELECT e.parent_id, e.key, c.id, c.created_ms
FROM rows CROSS JOIN edges AS e ON e.parent_id = :parent_id AND e.key = :key CROSS JOIN jobs AS c ON c.id = e.child_id;

-- name: flow_size
-- Get a flow's node count and depth.
-- params: flow_id int
-- not null: deepest_level
SELECT count(*), max(level) AS deepest_level FROM jobs WHERE flow_id = :flow_id AND flow_id IS NOT NULL;

-- name: flow_nodes
-- List the nodes of several flows.
-- rows: flow_id int, created_ms int
SELECT j.id FROM rows CROSS JOIN jobs AS j ON j.flow_id = :flow_id AND j.flow_id IS NOT NULL
WHERE j.flow_created_ms = :created_ms;

-- name: flow_states
-- Get the node states for the summaries of several flows.
-- each: flow_id int
-- returns: NodeStateRow
-- not null: flow_id, flow_created_ms
SELECT j.flow_id, j.flow_created_ms, j.state, DUE_AT AS due_at, j.started_at
FROM rows CROSS JOIN jobs AS j ON j.flow_id = :flow_id AND j.flow_id IS NOT NULL;

-- name: get_labelled_jobs
-- Load jobs by ID, each with its labels.
-- each: id int
-- returns: LabelledJobRow(JobRow)
SELECT JOB_COLUMNS, b.labels
FROM rows CROSS JOIN jobs AS j ON j.id = :id CROSS JOIN job_bodies AS b ON b.job_id = j.id;

-- name: held_child
-- Get the first child that a job is waiting for.
-- params: parent_id int
SELECT c.id, c.created_ms FROM edges AS e CROSS JOIN jobs AS c ON c.id = e.child_id
WHERE e.parent_id = :parent_id AND e.held = 1 ORDER BY e.child_id LIMIT 1;

-- name: blocking_child
-- Get the first failed or cancelled child that blocks a job.
-- params: parent_id int
SELECT c.id, c.created_ms FROM edges AS e CROSS JOIN jobs AS c ON c.id = e.child_id
WHERE e.parent_id = :parent_id AND e.held = 1 AND e.policy = BLOCK_PARENT AND c.state + 0 > COMPLETED ORDER BY e.child_id LIMIT 1;

-- name: children_page
-- Get a page of a job's children, each with its result and, if it failed or was cancelled, its last error.
-- params: parent_id int, after int, page small
-- returns: ChildRow
SELECT
    e.key, c.id, c.created_ms, c.queue_id, c.name, c.state, c.finish_reason, c.finish_message, r.data, r.content_type,
    c.custom_id, a.error_type, a.error_message, a.error_stack, a.error_details
FROM edges AS e CROSS JOIN jobs AS c ON c.id = e.child_id
LEFT JOIN results AS r ON r.job_id = c.id AND c.state = COMPLETED
LEFT JOIN attempts AS a ON a.job_id = c.id AND c.state IN (FAILED, CANCELLED)
    AND a.start = (SELECT max(start) FROM attempts WHERE job_id = c.id)
WHERE e.parent_id = :parent_id AND e.child_id > :after ORDER BY e.child_id LIMIT :page;

-- name: newest_flows
-- Get a page of flows, newest first.
-- params: before int, page small
-- returns: FlowRootRow
SELECT f.root_id, j.queue_id, j.state, DUE_AT AS due_at, coalesce(f.template, '') AS template, j.created_ms
FROM flows AS f CROSS JOIN jobs AS j ON j.id = f.root_id
WHERE f.root_id < :before ORDER BY f.root_id DESC LIMIT :page;

-- name: newest_flows_of_template
-- Get a page of a template's runs, newest first.
-- params: before int, page small, template text
-- returns: FlowRootRow
SELECT f.root_id, j.queue_id, j.state, DUE_AT AS due_at, f.template, j.created_ms
FROM flows AS f CROSS JOIN jobs AS j ON j.id = f.root_id
WHERE f.template = :template AND f.template IS NOT NULL AND f.root_id < :before ORDER BY f.root_id DESC LIMIT :page;

-- name: template_runs_for_times
-- Among a template's newest runs, list those for a range of times that have not failed or been cancelled.
-- params: template text, page small, from_ms int, to_ms int
-- returns: TemplateRunRow
SELECT checked.root_id, j.created_ms, j.queue_id, checked.run_time_ms, coalesce(checked.time_zone, '') AS time_zone FROM (
    SELECT root_id, run_time_ms, time_zone FROM flows
    WHERE template = :template AND template IS NOT NULL ORDER BY root_id DESC LIMIT :page
) AS checked CROSS JOIN jobs AS j ON j.id = checked.root_id
WHERE checked.run_time_ms >= :from_ms AND checked.run_time_ms <= :to_ms
AND j.state + 0 <= COMPLETED AND j.scheduler IS NULL;

-- name: flow_run_time
-- Get the time that a flow is for, or NULL if it has none of its own.
-- params: root_id int
-- returns: value?
SELECT run_time_ms FROM flows WHERE root_id = :root_id;

-- name: flow_sources
-- Get the inputs that flows were started with. The time zone is empty if it is unknown.
-- each: root_id int
-- returns: FlowSourceRow
-- not null: template, run_time_ms
SELECT f.root_id, f.template, coalesce(f.parameters, '') AS parameters, coalesce(f.defaults, '') AS defaults,
    coalesce(f.template_version, '') AS template_version,
    f.run_time_ms, coalesce(f.time_zone, '') AS time_zone, coalesce(f.previous_time, '') AS previous_time,
    coalesce(f.previous_date, '') AS previous_date
FROM rows CROSS JOIN flows AS f ON f.root_id = :root_id WHERE coalesce(f.template, '') <> '';
