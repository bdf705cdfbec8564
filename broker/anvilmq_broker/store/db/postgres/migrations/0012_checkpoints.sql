-- The saved steps, waits and signals of durable handlers. Kinds: 1 step, 2 sleep, 3 wait for a signal, 4 call, 5 signal.
-- Statuses: 1 pending, 2 done, 3 timed out. A call's child has no foreign key, because a caller can outlive it.
CREATE TABLE checkpoints (
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    kind bigint NOT NULL,
    name text COLLATE "C" NOT NULL,
    position bigint NOT NULL,
    status bigint NOT NULL,
    size bigint NOT NULL,
    at_ms bigint NOT NULL,
    due_at bigint,
    signal text COLLATE "C",
    child_id bigint,
    content_type text COLLATE "C",
    value bytea NOT NULL,
    PRIMARY KEY (job_id, kind, name)
);
-- next
CREATE INDEX checkpoints_by_child ON checkpoints (child_id) WHERE child_id IS NOT NULL;
