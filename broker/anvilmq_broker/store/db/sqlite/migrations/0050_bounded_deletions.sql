-- The deleted jobs whose logs and checkpoints have yet to be deleted. A flow can have more of those than fit in one
-- transaction, so they lose their foreign keys. That changes no stored row, so it needs no copy of the tables:
-- https://www.sqlite.org/lang_altertable.html#making_other_kinds_of_table_schema_changes
CREATE TABLE discarded_jobs (job_id INTEGER NOT NULL PRIMARY KEY) STRICT;
-- next
PRAGMA writable_schema = ON;
-- next
UPDATE sqlite_master SET sql = replace(sql, ' REFERENCES jobs (id) ON DELETE CASCADE', '')
WHERE type = 'table' AND name IN ('job_logs', 'checkpoints');
-- next
PRAGMA writable_schema = RESET;
