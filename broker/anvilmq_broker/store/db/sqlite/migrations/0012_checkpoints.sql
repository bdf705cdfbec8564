-- The saved steps, waits and signals of durable handlers. Kinds: 1 step, 2 sleep, 3 wait for a signal, 4 call, 5 signal.
-- Statuses: 1 pending, 2 done, 3 timed out. A call's child has no foreign key, because a caller can outlive it.
CREATE TABLE checkpoints (
    job_id INTEGER NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    kind INTEGER NOT NULL,
    name TEXT NOT NULL,
    position INTEGER NOT NULL,
    status INTEGER NOT NULL,
    size INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    due_at INTEGER,
    signal TEXT,
    child_id INTEGER,
    content_type TEXT,
    value BLOB NOT NULL,
    PRIMARY KEY (job_id, kind, name)
) STRICT;
-- next
CREATE INDEX checkpoints_by_child ON checkpoints (child_id) WHERE child_id IS NOT NULL;
