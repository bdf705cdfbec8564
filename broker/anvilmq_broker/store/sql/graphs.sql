-- name: insert_graph_steps
-- Store the definitions of new steps and roots.
-- rows: job_id int, flow_id int, name text, optional small, weight small, info blob, definition blob
INSERT INTO graph_steps (job_id, flow_id, name, optional, weight, info, definition)
SELECT :job_id, :flow_id, :name, :optional, :weight, :info, :definition FROM rows WHERE true;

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
-- and its number of children.
-- each: id int
SELECT s.job_id, s.weight, (SELECT count(*) FROM edges AS e WHERE e.parent_id = s.job_id)
FROM rows CROSS JOIN graph_steps AS s ON s.job_id = :id CROSS JOIN jobs AS j ON j.id = s.job_id
WHERE j.state + 0 = WAITING_CHILDREN AND j.traits & FLAG_HELD <> 0 AND (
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
SELECT d.step_id, s.job_id, s.name, s.optional, j.state, j.finish_reason,
    coalesce((SELECT length(r.data) FROM results AS r WHERE r.job_id = s.job_id), 0)
FROM rows CROSS JOIN graph_dependencies AS d ON d.step_id = :id CROSS JOIN graph_steps AS s ON s.job_id = d.dependency_id
LEFT JOIN jobs AS j ON j.id = s.job_id;

-- name: step_outcomes
-- Get the state of each step of these graphs, and the number of a completed step that depends on it.
-- each: id int
SELECT s.flow_id, s.job_id, s.name, s.optional, j.state, j.finish_reason,
    coalesce((SELECT length(r.data) FROM results AS r WHERE r.job_id = s.job_id), 0),
    (
        SELECT k.id FROM graph_dependencies AS d CROSS JOIN jobs AS k ON k.id = d.step_id
        WHERE d.dependency_id IN (s.job_id) AND k.state + 0 = COMPLETED ORDER BY d.dependency_id LIMIT 1
    )
FROM rows CROSS JOIN graph_steps AS s ON s.flow_id = :id LEFT JOIN jobs AS j ON j.id = s.job_id
WHERE s.job_id <> s.flow_id;

-- name: item_outcomes
-- Get the state of each item of these steps, and whether it is being held.
-- each: id int
SELECT e.parent_id, j.id, e.key, 0, j.state, j.finish_reason,
    coalesce((SELECT length(r.data) FROM results AS r WHERE r.job_id = j.id), 0), j.traits & FLAG_HELD
FROM rows CROSS JOIN edges AS e ON e.parent_id = :id CROSS JOIN jobs AS j ON j.id = e.child_id;

-- name: get_results
-- Load the results of jobs.
-- each: id int
SELECT r.job_id, r.data, r.content_type FROM rows CROSS JOIN results AS r ON r.job_id = :id;

-- name: set_payloads
-- Replace the payloads of edited jobs, or of steps and items whose references have been resolved.
-- rows: job_id int, data blob
UPDATE job_bodies SET data = :data FROM rows WHERE job_bodies.job_id = :job_id;

-- name: graph_infos
-- Get the name and summary of each step of a graph, and of its root.
-- params: flow_id int
SELECT job_id, name, info FROM graph_steps WHERE flow_id = :flow_id;

-- name: graph_step_named
-- Find a step by its name.
-- params: flow_id int, name text
SELECT job_id, info FROM graph_steps WHERE flow_id = :flow_id AND name = :name;

-- name: graph_step_info
-- Get the name and summary of a step.
-- params: job_id int
SELECT name, info FROM graph_steps WHERE job_id = :job_id;

-- name: export_graph_steps
-- Export all steps.
SELECT job_id, flow_id, name, optional, weight, info, definition FROM graph_steps ORDER BY job_id;

-- name: export_graph_dependencies
-- Export all dependencies.
SELECT step_id, dependency_id FROM graph_dependencies ORDER BY step_id, dependency_id;
