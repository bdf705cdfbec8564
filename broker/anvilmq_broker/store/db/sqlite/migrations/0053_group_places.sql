-- A suspended job (last outcome 5, and no start since) keeps a place in its group, and is no longer the group's head.
DROP INDEX jobs_group_head;
-- next
CREATE INDEX jobs_group_head ON jobs (queue_id, group_id, order_key, id)
    WHERE group_id IS NOT NULL AND state IN (1, 2) AND (coalesce(last_outcome, 0) <> 5 OR starts <> past_starts);
-- next
CREATE INDEX jobs_group_suspended ON jobs (queue_id, group_id, run_at, id)
    WHERE group_id IS NOT NULL AND state IN (1, 2) AND last_outcome = 5 AND starts = past_starts;
-- next
-- The oldest job that has failed or been cancelled since the group last started one, and the time of the first such end.
ALTER TABLE groups ADD COLUMN first_failed INTEGER;
-- next
ALTER TABLE groups ADD COLUMN first_failed_at INTEGER;
-- next
-- The value that first_failed had before the group's last start.
ALTER TABLE groups ADD COLUMN previous_failed INTEGER;
