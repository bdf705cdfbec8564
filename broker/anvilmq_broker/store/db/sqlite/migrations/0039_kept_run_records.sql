-- Records that outlive their FlowRuns. See `RunRecord` for each column.
ALTER TABLE run_records ADD COLUMN is_kept INTEGER NOT NULL DEFAULT 0;
-- next
ALTER TABLE run_records ADD COLUMN failure_reason TEXT NOT NULL DEFAULT '';
-- next
ALTER TABLE run_records ADD COLUMN taken_over_ms INTEGER NOT NULL DEFAULT 0;
-- next
-- The operator lists only the records that it may have to remove.
CREATE INDEX run_records_not_kept ON run_records (namespace, name) WHERE is_kept = 0;
