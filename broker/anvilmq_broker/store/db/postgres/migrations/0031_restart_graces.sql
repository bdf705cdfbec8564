-- The grace periods that a stopping broker promised to its workers, by lease token (rule 1.24). A row can outlive its
-- attempt, which is harmless because tokens are never reused. The next planned restart replaces all rows.
CREATE TABLE restart_graces (
    token text COLLATE "C" NOT NULL PRIMARY KEY,
    period_ms bigint NOT NULL
);
