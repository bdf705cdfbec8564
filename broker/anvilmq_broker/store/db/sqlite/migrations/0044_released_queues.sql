-- Whether a queue's settings are those of a resource that has been deleted.
ALTER TABLE queues ADD COLUMN is_released INTEGER NOT NULL DEFAULT 0;
