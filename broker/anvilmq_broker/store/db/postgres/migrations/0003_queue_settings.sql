ALTER TABLE queues ADD COLUMN max_jobs bigint NOT NULL DEFAULT 0;
-- next
ALTER TABLE queues ADD COLUMN declared_pause_at bigint;
-- next
ALTER TABLE queues ADD COLUMN owner bytea;
-- next
ALTER TABLE queues ADD COLUMN obliterated bigint NOT NULL DEFAULT 0;
