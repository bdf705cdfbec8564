-- Adds the columns that order, count and expire groups.
ALTER TABLE groups ADD COLUMN members bigint NOT NULL DEFAULT 0;
-- next
ALTER TABLE groups ADD COLUMN state bigint NOT NULL DEFAULT 0;
-- next
ALTER TABLE groups ADD COLUMN served_seq bigint NOT NULL DEFAULT 0;
-- next
ALTER TABLE groups ADD COLUMN halted_by_created_ms bigint;
-- next
-- Set only while an empty group is kept for the sake of its rate limit.
ALTER TABLE groups ADD COLUMN expires_at bigint;
-- next
CREATE INDEX groups_expiring ON groups (expires_at) WHERE expires_at IS NOT NULL;
-- next
-- The ID is the queue's ID times 16, plus the group state.
CREATE TABLE group_counts (
    id bigint PRIMARY KEY,
    total bigint NOT NULL
);
-- next
-- Set to 1 when a default order key is moved back with the clock, after which it differs from the creation time.
ALTER TABLE jobs ADD COLUMN order_rewound bigint;
