-- Adds the columns that order, count and expire groups.
ALTER TABLE groups ADD COLUMN members INTEGER NOT NULL DEFAULT 0;
-- next
ALTER TABLE groups ADD COLUMN state INTEGER NOT NULL DEFAULT 0;
-- next
ALTER TABLE groups ADD COLUMN served_seq INTEGER NOT NULL DEFAULT 0;
-- next
ALTER TABLE groups ADD COLUMN halted_by_created_ms INTEGER;
-- next
-- Set only while an empty group is kept for the sake of its rate limit.
ALTER TABLE groups ADD COLUMN expires_at INTEGER;
-- next
CREATE INDEX groups_expiring ON groups (expires_at) WHERE expires_at IS NOT NULL;
-- next
-- The ID is the queue's ID times 16, plus the group state.
CREATE TABLE group_counts (
    id INTEGER PRIMARY KEY,
    total INTEGER NOT NULL
) STRICT;
-- next
-- Set to 1 when a default order key is moved back with the clock, after which it differs from the creation time.
ALTER TABLE jobs ADD COLUMN order_rewound INTEGER;
