-- Set on a pinned job that is kept for its graph. It is the time at which the graph's root completed, or 0 until then.
ALTER TABLE jobs ADD COLUMN graph_completed_at INTEGER;
-- next
CREATE INDEX jobs_kept_for_graph ON jobs (queue_id, state, graph_completed_at, finished_at)
WHERE graph_completed_at IS NOT NULL;
