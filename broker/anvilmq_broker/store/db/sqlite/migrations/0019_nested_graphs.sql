-- A flow can contain several graphs. `graph_id` is the node whose step this is, or the node itself if it is not a step.
-- SQLite cannot change a constraint, so the table is rebuilt along with the one that refers to it.
ALTER TABLE graph_dependencies RENAME TO old_graph_dependencies;
-- next
ALTER TABLE graph_steps RENAME TO old_graph_steps;
-- next
CREATE TABLE graph_steps (
    job_id INTEGER PRIMARY KEY,
    flow_id INTEGER NOT NULL REFERENCES flows (root_id) ON DELETE CASCADE,
    name TEXT NOT NULL,
    optional INTEGER NOT NULL,
    weight INTEGER NOT NULL,
    info BLOB NOT NULL,
    definition BLOB NOT NULL,
    graph_id INTEGER NOT NULL,
    cleanup INTEGER NOT NULL,
    CONSTRAINT graph_steps_name_unique UNIQUE (graph_id, name)
) STRICT;
-- next
CREATE TABLE graph_dependencies (
    step_id INTEGER NOT NULL REFERENCES graph_steps (job_id) ON DELETE CASCADE,
    dependency_id INTEGER NOT NULL,
    PRIMARY KEY (step_id, dependency_id)
) STRICT;
-- next
INSERT INTO graph_steps SELECT job_id, flow_id, name, optional, weight, info, definition, flow_id, 0 FROM old_graph_steps;
-- next
INSERT INTO graph_dependencies SELECT step_id, dependency_id FROM old_graph_dependencies;
-- next
DROP TABLE old_graph_dependencies;
-- next
DROP TABLE old_graph_steps;
-- next
CREATE INDEX graph_dependents ON graph_dependencies (dependency_id);
-- next
CREATE INDEX graph_steps_by_flow ON graph_steps (flow_id, name);
