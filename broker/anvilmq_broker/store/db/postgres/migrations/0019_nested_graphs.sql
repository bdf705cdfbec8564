-- A flow can contain several graphs. `graph_id` is the node whose step this is, or the node itself if it is not a step.
ALTER TABLE graph_steps ADD COLUMN graph_id bigint, ADD COLUMN cleanup bigint, DROP CONSTRAINT graph_steps_name_unique;
-- next
UPDATE graph_steps SET graph_id = flow_id, cleanup = 0;
-- next
ALTER TABLE graph_steps ALTER COLUMN graph_id SET NOT NULL, ALTER COLUMN cleanup SET NOT NULL,
    ADD CONSTRAINT graph_steps_name_unique UNIQUE (graph_id, name);
-- next
CREATE INDEX graph_steps_by_flow ON graph_steps (flow_id, name);
