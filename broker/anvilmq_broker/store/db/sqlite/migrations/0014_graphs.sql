-- The root and steps of each graph. A row outlives its step's job, because a removed step counts as failed.
-- `weight` estimates the work of examining the step.
CREATE TABLE graph_steps (
    job_id INTEGER PRIMARY KEY,
    flow_id INTEGER NOT NULL REFERENCES flows (root_id) ON DELETE CASCADE,
    name TEXT NOT NULL,
    optional INTEGER NOT NULL,
    weight INTEGER NOT NULL,
    info BLOB NOT NULL,
    definition BLOB NOT NULL,
    CONSTRAINT graph_steps_name_unique UNIQUE (flow_id, name)
) STRICT;
-- next
CREATE TABLE graph_dependencies (
    step_id INTEGER NOT NULL REFERENCES graph_steps (job_id) ON DELETE CASCADE,
    dependency_id INTEGER NOT NULL,
    PRIMARY KEY (step_id, dependency_id)
) STRICT;
-- next
CREATE INDEX graph_dependents ON graph_dependencies (dependency_id);
