-- name: insert_graph_steps
-- Store the definitions of new steps and roots.
-- rows: job_id int, flow_id int, graph_id int, name text, optional small, cleanup small, weight small, info blob
-- rows: definition blob
INSERT INTO graph_steps (job_id, flow_id, graph_id, name, optional, cleanup, weight, info, definition)
SELECT :job_id, :flow_id, :graph_id, :name, :optional, :cleanup, :weight, :info, :definition FROM rows WHERE true;

-- name: set_graph_definition
-- Give a node the time limits of the template that it has expanded.
-- params: job_id int, info blob, definition blob
UPDATE graph_steps SET info = :info, definition = :definition WHERE job_id = :job_id;

-- name: require_graph_step
-- Make a step's failure count.
-- params: job_id int, info blob, definition blob
UPDATE graph_steps SET optional = 0, info = :info, definition = :definition WHERE job_id = :job_id;

-- name: delete_graph_steps
-- Delete the steps of these nodes.
-- each: id int
DELETE FROM graph_steps WHERE graph_id IN (SELECT :id FROM rows) AND job_id <> graph_id;

-- name: insert_graph_dependencies
-- Store the dependencies of new steps.
-- rows: step_id int, dependency_id int
INSERT INTO graph_dependencies (step_id, dependency_id) SELECT :step_id, :dependency_id FROM rows WHERE true;

-- name: graph_dependents
-- List the steps that depend on these steps.
-- each: id int
SELECT d.step_id FROM rows CROSS JOIN graph_dependencies AS d ON d.dependency_id = :id;

-- name: ready_graph_nodes
-- Find the nodes that their graph is holding although all of their dependencies have finished, each with its weight
-- and its number of children. A step also waits for its graph to start, and a clean-up step for clean-up to begin.
-- each: id int
SELECT s.job_id, s.weight, (SELECT count(*) FROM edges AS e WHERE e.parent_id = s.job_id)
FROM rows CROSS JOIN graph_steps AS s ON s.job_id = :id CROSS JOIN jobs AS j ON j.id = s.job_id
CROSS JOIN jobs AS g ON g.id = s.graph_id
WHERE j.state + 0 = WAITING_CHILDREN AND j.traits & FLAG_HELD <> 0
AND (g.id = j.id OR g.traits & FLAGS_UNOPENED_OWNER <> FLAGS_UNOPENED_OWNER)
AND (s.cleanup = 0 OR g.traits & FLAG_CLEANING <> 0) AND (
    SELECT k.id FROM graph_dependencies AS d CROSS JOIN jobs AS k ON k.id = d.dependency_id
    WHERE d.step_id = s.job_id AND k.state + 0 < COMPLETED LIMIT 1
) IS NULL;

-- name: graph_definitions
-- Load the definitions of steps.
-- each: id int
SELECT s.job_id, s.definition FROM rows CROSS JOIN graph_steps AS s ON s.job_id = :id;

-- name: dependency_outcomes
-- Get the state of each step's dependencies, including those that were removed.
-- each: id int
-- returns: OutcomeRow
SELECT d.step_id AS owner_id, s.job_id, s.name, s.optional, j.state, j.finish_reason,
    coalesce((SELECT length(r.data) FROM results AS r WHERE r.job_id = s.job_id), 0) AS result_bytes, s.cleanup, s.decision
FROM rows CROSS JOIN graph_dependencies AS d ON d.step_id = :id CROSS JOIN graph_steps AS s ON s.job_id = d.dependency_id
LEFT JOIN jobs AS j ON j.id = s.job_id;

-- name: step_outcomes
-- Get the state of each step of these graphs, and the number of a completed step that depends on it and is not a
-- clean-up step.
-- each: id int
-- returns: StepOutcomeRow(OutcomeRow)
SELECT s.graph_id AS owner_id, s.job_id, s.name, s.optional, j.state, j.finish_reason,
    coalesce((SELECT length(r.data) FROM results AS r WHERE r.job_id = s.job_id), 0) AS result_bytes, s.cleanup, s.decision,
    (
        SELECT k.id FROM graph_dependencies AS d CROSS JOIN jobs AS k ON k.id = d.step_id
        WHERE d.dependency_id IN (s.job_id) AND k.state + 0 = COMPLETED AND k.traits & FLAG_CLEANUP = 0
        ORDER BY d.dependency_id LIMIT 1
    ) AS completed_dependent
FROM rows CROSS JOIN graph_steps AS s ON s.graph_id = :id LEFT JOIN jobs AS j ON j.id = s.job_id
WHERE s.job_id <> s.graph_id;

-- name: item_outcomes
-- Get the state of each item of these steps.
-- each: id int
-- returns: OutcomeRow
SELECT e.parent_id AS owner_id, j.id AS job_id, e.key AS name, 0 AS optional, j.state, j.finish_reason,
    coalesce((SELECT length(r.data) FROM results AS r WHERE r.job_id = j.id), 0) AS result_bytes, 0 AS cleanup, NULL AS decision
FROM rows CROSS JOIN edges AS e ON e.parent_id = :id CROSS JOIN jobs AS j ON j.id = e.child_id;

-- name: held_items
-- List the first items that are waiting for their loop to release them. The edge of each unfinished item is held.
-- params: loop int, page small
SELECT j.id, e.key FROM edges AS e CROSS JOIN jobs AS j ON j.id = e.child_id
WHERE e.parent_id = :loop AND e.held = 1 AND j.traits & FLAG_HELD <> 0 AND j.started_at IS NULL
ORDER BY e.child_id LIMIT :page;

-- name: count_released_items
-- Count the unfinished items that a loop has released.
-- params: loop int
-- returns: value
SELECT count(*) FROM edges AS e CROSS JOIN jobs AS j ON j.id = e.child_id
WHERE e.parent_id = :loop AND e.held = 1 AND (j.traits & FLAG_HELD = 0 OR j.started_at IS NOT NULL);

-- name: count_failed_items
-- Count the items of a loop that failed or were cancelled, but were not skipped.
-- params: loop int
-- returns: value
SELECT count(*) FROM edges AS e CROSS JOIN jobs AS j ON j.id = e.child_id
WHERE e.parent_id = :loop AND e.held = 0 AND j.state + 0 > COMPLETED AND j.finish_reason <> REASON_DEPENDENCY_FAILED;

-- name: unstarted_items
-- List the unfinished items of a loop that have never started.
-- params: loop int
SELECT j.id, e.key FROM edges AS e CROSS JOIN jobs AS j ON j.id = e.child_id
WHERE e.parent_id = :loop AND e.held = 1 AND j.started_at IS NULL;

-- name: get_results
-- Load the results of jobs.
-- each: id int
SELECT r.job_id, r.data, r.content_type FROM rows CROSS JOIN results AS r ON r.job_id = :id;

-- name: set_payloads
-- Replace the payloads of edited jobs, or of steps and items whose references have been resolved.
-- rows: job_id int, data blob
UPDATE job_bodies SET data = :data FROM rows WHERE job_bodies.job_id = :job_id;

-- name: graph_infos
-- Get the name, summary and graph of each step and root in a flow.
-- params: flow_id int
SELECT job_id, name, info, graph_id FROM graph_steps WHERE flow_id = :flow_id;

-- name: graphs_of_steps
-- Get the graph of each of these steps.
-- each: id int
SELECT s.job_id, s.graph_id FROM rows CROSS JOIN graph_steps AS s ON s.job_id = :id;

-- name: graph_step_named
-- Find the steps with a name, in any graph of a flow.
-- params: flow_id int, name text
SELECT job_id, info, graph_id FROM graph_steps WHERE flow_id = :flow_id AND name = :name;

-- name: flows_with_cleanup
-- List those of the flows that have an unfinished clean-up step.
-- each: flow_id int
SELECT :flow_id FROM rows WHERE (
    SELECT j.id FROM graph_steps AS s CROSS JOIN jobs AS j ON j.id = s.job_id
    WHERE s.flow_id = :flow_id AND s.cleanup <> 0 AND j.state + 0 < COMPLETED LIMIT 1
) IS NOT NULL;

-- name: graph_step_info
-- Get the name and summary of a step.
-- params: job_id int
SELECT name, info FROM graph_steps WHERE job_id = :job_id;

-- name: subtree_infos
-- Get the summaries of several steps.
-- each: job_id int
SELECT s.job_id, s.info FROM rows CROSS JOIN graph_steps AS s ON s.job_id = :job_id;

-- name: export_graph_steps
-- Export all steps.
-- returns: tuples
SELECT job_id, flow_id, graph_id, name, optional, cleanup, weight, info, definition, decision, cleanup_left_ms,
    cleanup_pause_left_ms
FROM graph_steps ORDER BY job_id;

-- name: export_graph_dependencies
-- Export all dependencies.
SELECT step_id, dependency_id FROM graph_dependencies ORDER BY step_id, dependency_id;

-- name: workspace_records
-- Get the progress of the jobs in a flow on which a runner may have recorded the use of a workspace.
-- params: flow_id int
SELECT j.id, p.progress FROM jobs AS j CROSS JOIN job_progress AS p ON p.job_id = j.id
WHERE j.flow_id = :flow_id AND j.flow_id IS NOT NULL AND p.progress LIKE '%"anvilmq.io/workspace"%';
