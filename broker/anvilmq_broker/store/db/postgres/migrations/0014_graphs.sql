-- The root and steps of each graph. A row outlives its step's job, because a removed step counts as failed.
-- `weight` estimates the work of examining the step.
CREATE TABLE graph_steps (
    job_id bigint PRIMARY KEY,
    flow_id bigint NOT NULL REFERENCES flows (root_id) ON DELETE CASCADE,
    name text COLLATE "C" NOT NULL,
    optional bigint NOT NULL,
    weight bigint NOT NULL,
    info bytea NOT NULL,
    definition bytea NOT NULL,
    CONSTRAINT graph_steps_name_unique UNIQUE (flow_id, name)
);
-- next
CREATE TABLE graph_dependencies (
    step_id bigint NOT NULL REFERENCES graph_steps (job_id) ON DELETE CASCADE,
    dependency_id bigint NOT NULL,
    PRIMARY KEY (step_id, dependency_id)
);
-- next
CREATE INDEX graph_dependents ON graph_dependencies (dependency_id);
