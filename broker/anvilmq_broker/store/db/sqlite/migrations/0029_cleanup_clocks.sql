-- The time that a graph's clean-up has left. It is NULL unless its clock has stopped for a wait for a slot.
ALTER TABLE graph_steps ADD COLUMN cleanup_left_ms INTEGER;
-- next
-- How much longer that clock may stop in total. It is NULL until the clock first stops.
ALTER TABLE graph_steps ADD COLUMN cleanup_pause_left_ms INTEGER;
