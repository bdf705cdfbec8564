-- Who decided an approval, encoded as `Decision` in domain/messages/approvals.py.
ALTER TABLE graph_steps ADD COLUMN decision BLOB;
-- next
-- The steps without a job that have started and have no unfinished children. The constant is the JOBLESS flag.
CREATE INDEX jobs_approvals ON jobs (flow_id, id)
WHERE state = 4 AND pending = 1 AND started_at IS NOT NULL AND traits & 67108864 <> 0;
