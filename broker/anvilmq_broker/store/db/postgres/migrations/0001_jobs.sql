-- The initial schema. It has the same columns and constraints as SQLite migration 0001.
-- Some indexes end in `id` because SQLite appends the row ID to every index, and the statements rely on that order.
-- States: 1 waiting, 2 delayed, 3 active, 4 waiting_children, 5 completed, 6 failed, 7 cancelled.

CREATE TABLE engine (
    id bigint PRIMARY KEY,
    epoch bigint NOT NULL,
    seq bigint NOT NULL,
    now_ms bigint NOT NULL,
    next_number bigint NOT NULL,
    next_front bigint NOT NULL,
    next_event bigint NOT NULL,
    CONSTRAINT engine_single_row CHECK (id = 1)
);
-- next
INSERT INTO engine (id, epoch, seq, now_ms, next_number, next_front, next_event) VALUES (1, 0, 0, 0, 1, -1, 1);
-- next
CREATE TABLE meta (
    key text COLLATE "C" PRIMARY KEY,
    value text COLLATE "C" NOT NULL
);
-- next
CREATE TABLE queues (
    id bigint PRIMARY KEY,
    name text COLLATE "C" NOT NULL,
    created_ms bigint NOT NULL,
    revision bigint NOT NULL DEFAULT 0,
    paused_at bigint,
    paused_reason text COLLATE "C",
    max_active bigint NOT NULL DEFAULT 0,
    group_concurrency bigint NOT NULL DEFAULT 1,
    group_failure_policy bigint NOT NULL DEFAULT 1,
    ordering_delay_ms bigint NOT NULL DEFAULT 0,
    rate_max bigint NOT NULL DEFAULT 0,
    rate_window_ms bigint NOT NULL DEFAULT 0,
    rate_level bigint NOT NULL DEFAULT 0,
    rate_at bigint NOT NULL DEFAULT 0,
    group_rate_max bigint NOT NULL DEFAULT 0,
    group_rate_window_ms bigint NOT NULL DEFAULT 0,
    limited_until bigint,
    max_completed bigint NOT NULL DEFAULT 10000,
    max_failed bigint NOT NULL DEFAULT 0,
    defaults bytea,
    CONSTRAINT queues_name_unique UNIQUE (name),
    CONSTRAINT queues_limits CHECK (max_active >= 0 AND group_concurrency >= 1 AND ordering_delay_ms >= 0)
);
-- next
CREATE TABLE counts (
    id bigint PRIMARY KEY,
    jobs bigint NOT NULL,
    CONSTRAINT counts_not_negative CHECK (jobs >= 0)
);
-- next
CREATE TABLE jobs (
    id bigint PRIMARY KEY,
    created_ms bigint NOT NULL,
    queue_id bigint NOT NULL REFERENCES queues (id),
    name text COLLATE "C" NOT NULL,
    state bigint NOT NULL,
    priority bigint NOT NULL DEFAULT 0,
    run_at bigint NOT NULL,
    ready_at bigint,
    ready_seq bigint,
    traits bigint NOT NULL DEFAULT 0,
    attempt bigint NOT NULL DEFAULT 0,
    starts bigint NOT NULL DEFAULT 0,
    past_starts bigint NOT NULL DEFAULT 0,
    stalled bigint NOT NULL DEFAULT 0,
    token text COLLATE "C",
    worker_id text COLLATE "C",
    claim_id text COLLATE "C",
    started_at bigint,
    timeout_at bigint,
    finished_at bigint,
    finish_reason bigint,
    finish_message text COLLATE "C",
    caused_by bigint,
    caused_by_created_ms bigint,
    cancel_requested bigint NOT NULL DEFAULT 0,
    last_token text COLLATE "C",
    last_outcome bigint,
    last_answer bigint,
    max_attempts bigint NOT NULL DEFAULT 3,
    lease_ms bigint NOT NULL DEFAULT 30000,
    attempt_timeout_ms bigint NOT NULL DEFAULT 0,
    max_stalled bigint NOT NULL DEFAULT 3,
    max_starts bigint NOT NULL DEFAULT 100,
    jitter_permille bigint NOT NULL DEFAULT 250,
    retain_completed_ms bigint,
    retain_failed_ms bigint,
    receipt_ttl_ms bigint NOT NULL DEFAULT 86400000,
    expires_at bigint,
    prune_at bigint,
    pinned bigint NOT NULL DEFAULT 0,
    pending bigint NOT NULL DEFAULT 0,
    solo bigint NOT NULL DEFAULT 0,
    group_id text COLLATE "C",
    order_key bigint,
    flow_id bigint,
    flow_created_ms bigint,
    level bigint NOT NULL DEFAULT 0,
    gate text COLLATE "C",
    scheduler_id bigint,
    scheduler text COLLATE "C",
    tick_ms bigint,
    revision bigint NOT NULL DEFAULT 0,
    CONSTRAINT jobs_state_known CHECK (state BETWEEN 1 AND 7),
    CONSTRAINT jobs_active_has_token CHECK ((state = 3) = (token IS NOT NULL)),
    CONSTRAINT jobs_terminal_has_end CHECK ((state >= 5) = (finished_at IS NOT NULL)),
    CONSTRAINT jobs_in_line_is_claimable CHECK (ready_at IS NULL OR state IN (1, 2)),
    CONSTRAINT jobs_place_is_whole CHECK ((ready_at IS NULL) = (ready_seq IS NULL)),
    CONSTRAINT jobs_waiting_children_has_pending CHECK (CASE WHEN pending = 0 THEN state <> 4 ELSE state IN (3, 4) END),
    CONSTRAINT jobs_counters CHECK (pending >= 0 AND attempt >= 0 AND starts >= attempt AND stalled >= 0),
    CONSTRAINT jobs_pinned_flag CHECK (pinned IN (0, 1)),
    CONSTRAINT jobs_priority_range CHECK (priority BETWEEN 0 AND 2097151),
    CONSTRAINT jobs_policy_range CHECK (
        max_attempts BETWEEN 1 AND 1000 AND lease_ms BETWEEN 1000 AND 3600000 AND attempt_timeout_ms >= 0
        AND max_stalled BETWEEN 0 AND 100 AND max_starts BETWEEN 1 AND 10000 AND jitter_permille BETWEEN 0 AND 1000
    ),
    CONSTRAINT jobs_group_has_order CHECK ((group_id IS NULL) = (order_key IS NULL)),
    CONSTRAINT jobs_run_has_tick CHECK ((scheduler_id IS NULL) = (tick_ms IS NULL))
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = false);
-- next
CREATE INDEX jobs_line ON jobs (queue_id, priority, ready_at, ready_seq) WHERE ready_at IS NOT NULL;
-- next
CREATE INDEX jobs_group_head ON jobs (queue_id, group_id, order_key, id) WHERE group_id IS NOT NULL AND state IN (1, 2);
-- next
CREATE UNIQUE INDEX jobs_group_one_in_line ON jobs (queue_id, group_id) WHERE group_id IS NOT NULL AND ready_at IS NOT NULL;
-- next
CREATE UNIQUE INDEX jobs_group_one_active ON jobs (queue_id, group_id) WHERE state = 3 AND solo = 1;
-- next
CREATE INDEX jobs_group_active ON jobs (queue_id, group_id) WHERE state = 3 AND group_id IS NOT NULL;
-- next
CREATE INDEX jobs_retention_queue ON jobs (queue_id, state, finished_at, id)
WHERE finished_at IS NOT NULL AND pinned = 0 AND prune_at IS NULL;
-- next
CREATE INDEX jobs_retention_own ON jobs (prune_at, id) WHERE prune_at IS NOT NULL AND pinned = 0;
-- next
CREATE INDEX jobs_by_state ON jobs (queue_id, state, id);
-- next
CREATE INDEX jobs_expiring ON jobs (expires_at) WHERE expires_at IS NOT NULL AND starts = 0 AND state IN (1, 2, 4);
-- next
CREATE INDEX jobs_claims ON jobs (claim_id, worker_id, id) WHERE claim_id IS NOT NULL;
-- next
CREATE INDEX jobs_parked ON jobs (run_at) WHERE state = 2 AND ready_at IS NULL AND group_id IS NULL;
-- next
CREATE INDEX jobs_flow ON jobs (flow_id, id) WHERE flow_id IS NOT NULL;
-- next
CREATE INDEX jobs_open_runs ON jobs (scheduler_id) WHERE scheduler_id IS NOT NULL AND state IN (1, 2, 3, 4);
-- next
CREATE TABLE job_bodies (
    job_id bigint PRIMARY KEY REFERENCES jobs (id) ON DELETE CASCADE,
    content_type text COLLATE "C",
    headers bytea,
    labels bytea,
    backoff bytea,
    idempotency_key text COLLATE "C",
    data bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = false);
-- next
CREATE TABLE job_progress (
    job_id bigint PRIMARY KEY REFERENCES jobs (id) ON DELETE CASCADE,
    progress text COLLATE "C" NOT NULL
);
-- next
CREATE TABLE results (
    job_id bigint PRIMARY KEY REFERENCES jobs (id) ON DELETE CASCADE,
    content_type text COLLATE "C",
    data bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = false);
-- next
CREATE TABLE attempts (
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    start bigint NOT NULL,
    number bigint NOT NULL,
    worker_id text COLLATE "C" NOT NULL,
    started_at bigint NOT NULL,
    ended_at bigint NOT NULL,
    outcome bigint NOT NULL,
    token text COLLATE "C" NOT NULL,
    settle_outcome bigint NOT NULL,
    answer bigint NOT NULL,
    error_type text COLLATE "C",
    error_message text COLLATE "C",
    error_stack text COLLATE "C",
    error_details text COLLATE "C",
    PRIMARY KEY (job_id, start)
);
-- next
CREATE TABLE job_logs (
    job_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    line bigint NOT NULL,
    at_ms bigint NOT NULL,
    level text COLLATE "C" NOT NULL,
    attempt bigint NOT NULL,
    text text COLLATE "C" NOT NULL,
    PRIMARY KEY (job_id, line)
);
-- next
CREATE TABLE edges (
    parent_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    child_id bigint NOT NULL REFERENCES jobs (id) ON DELETE CASCADE,
    key text COLLATE "C" NOT NULL,
    policy bigint NOT NULL,
    held bigint NOT NULL DEFAULT 1,
    PRIMARY KEY (parent_id, child_id),
    CONSTRAINT edges_key_unique UNIQUE (parent_id, key),
    CONSTRAINT edges_policy_known CHECK (policy BETWEEN 1 AND 4),
    CONSTRAINT edges_held_flag CHECK (held IN (0, 1))
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = false);
-- next
CREATE INDEX edges_by_child ON edges (child_id);
-- next
CREATE TABLE flows (
    root_id bigint PRIMARY KEY REFERENCES jobs (id) ON DELETE CASCADE,
    template text COLLATE "C"
);
-- next
CREATE TABLE groups (
    queue_id bigint NOT NULL REFERENCES queues (id),
    group_id text COLLATE "C" NOT NULL,
    served_at bigint NOT NULL DEFAULT 0,
    paused_at bigint,
    halted_by bigint,
    halted_at bigint,
    concurrency bigint,
    rate_max bigint,
    rate_window_ms bigint,
    rate_level bigint NOT NULL DEFAULT 0,
    rate_at bigint NOT NULL DEFAULT 0,
    limited_until bigint,
    revision bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (queue_id, group_id)
);
-- next
CREATE TABLE receipts (
    queue_id bigint NOT NULL REFERENCES queues (id),
    name text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    singleton bigint NOT NULL,
    job_id bigint NOT NULL,
    job_created_ms bigint NOT NULL,
    digest bytea NOT NULL,
    created_ms bigint NOT NULL,
    expires_at bigint,
    content_hash text COLLATE "C",
    PRIMARY KEY (queue_id, name, key),
    CONSTRAINT receipts_singleton_flag CHECK (singleton IN (0, 1)),
    CONSTRAINT receipts_singleton_never_expires CHECK (singleton = 0 OR expires_at IS NULL)
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = false);
-- next
CREATE INDEX receipts_singleton ON receipts (job_id) WHERE singleton = 1;
-- next
CREATE INDEX receipts_of_runs ON receipts (key) WHERE content_hash IS NOT NULL;
-- next
CREATE INDEX receipts_expiring ON receipts (expires_at) WHERE expires_at IS NOT NULL;
-- next
CREATE TABLE dedup (
    queue_id bigint NOT NULL REFERENCES queues (id),
    dedup_id text COLLATE "C" NOT NULL,
    mode bigint NOT NULL,
    job_id bigint NOT NULL,
    pending_job_id bigint,
    expires_at bigint,
    PRIMARY KEY (queue_id, dedup_id),
    CONSTRAINT dedup_mode_known CHECK (mode BETWEEN 1 AND 4)
);
-- next
CREATE INDEX dedup_expiring ON dedup (expires_at) WHERE expires_at IS NOT NULL;
-- next
CREATE TABLE producers (
    producer_id text COLLATE "C" PRIMARY KEY,
    seq bigint NOT NULL,
    answer bytea NOT NULL,
    used_at bigint NOT NULL
);
-- next
CREATE INDEX producers_idle ON producers (used_at);
-- next
CREATE TABLE schedulers (
    id bigint PRIMARY KEY,
    uid text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    queue text COLLATE "C",
    template text COLLATE "C",
    suspended bigint NOT NULL DEFAULT 0,
    anchor_ms bigint NOT NULL,
    next_tick bigint,
    due_ms bigint,
    last_tick bigint,
    last_job_id bigint,
    last_job_created_ms bigint,
    last_is_flow bigint NOT NULL DEFAULT 0,
    run_count bigint NOT NULL DEFAULT 0,
    skipped_count bigint NOT NULL DEFAULT 0,
    missed_count bigint NOT NULL DEFAULT 0,
    problem_reason text COLLATE "C",
    problem_message text COLLATE "C",
    created_ms bigint NOT NULL,
    updated_ms bigint NOT NULL,
    CONSTRAINT schedulers_uid_unique UNIQUE (uid),
    CONSTRAINT schedulers_name_unique UNIQUE (name),
    CONSTRAINT schedulers_suspended_flag CHECK (suspended IN (0, 1)),
    CONSTRAINT schedulers_due_with_tick CHECK ((next_tick IS NULL) = (due_ms IS NULL)),
    CONSTRAINT schedulers_suspended_never_due CHECK (suspended = 0 OR next_tick IS NULL)
);
-- next
CREATE INDEX schedulers_of_template ON schedulers (template, name) WHERE template IS NOT NULL;
-- next
CREATE TABLE scheduler_specs (
    scheduler_id bigint PRIMARY KEY REFERENCES schedulers (id) ON DELETE CASCADE,
    name text COLLATE "C" NOT NULL,
    content_hash text COLLATE "C" NOT NULL,
    owner_kind text COLLATE "C",
    owner_namespace text COLLATE "C",
    owner_name text COLLATE "C",
    owner bytea,
    spec bytea NOT NULL,
    CONSTRAINT scheduler_specs_owner_is_whole CHECK ((owner IS NULL) = (owner_kind IS NULL))
);
-- next
CREATE INDEX scheduler_owners ON scheduler_specs (owner_kind, owner_namespace, owner_name, name) WHERE owner_kind IS NOT NULL;
-- next
CREATE TABLE ticks (
    scheduler_id bigint NOT NULL,
    tick_ms bigint NOT NULL,
    fired_at bigint NOT NULL,
    job_id bigint,
    PRIMARY KEY (scheduler_id, tick_ms)
);
-- next
CREATE INDEX ticks_old ON ticks (fired_at);
-- next
CREATE TABLE triggers (
    scheduler_id bigint NOT NULL,
    run_key text COLLATE "C" NOT NULL,
    job_id bigint NOT NULL,
    job_created_ms bigint NOT NULL,
    at_ms bigint NOT NULL,
    is_flow bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (scheduler_id, run_key)
);
-- next
CREATE INDEX triggers_old ON triggers (at_ms);
-- next
CREATE TABLE templates (
    id bigint GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY,
    name text COLLATE "C" NOT NULL,
    content_hash text COLLATE "C" NOT NULL,
    owner_kind text COLLATE "C",
    owner_namespace text COLLATE "C",
    owner_name text COLLATE "C",
    owner bytea,
    spec bytea NOT NULL,
    created_ms bigint NOT NULL,
    updated_ms bigint NOT NULL,
    CONSTRAINT templates_name_unique UNIQUE (name),
    CONSTRAINT templates_owner_is_whole CHECK ((owner IS NULL) = (owner_kind IS NULL))
);
-- next
CREATE INDEX template_owners ON templates (owner_kind, owner_namespace, owner_name, name) WHERE owner_kind IS NOT NULL;
-- next
CREATE TABLE events (
    first bigint PRIMARY KEY,
    at_ms bigint NOT NULL,
    transitions bigint NOT NULL,
    body bytea NOT NULL,
    CONSTRAINT events_not_empty CHECK (transitions > 0)
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = false);
-- next
CREATE INDEX events_old ON events (at_ms);
-- next
-- Stands in for SQLite's user_version and AUTOINCREMENT. Unlike a sequence, this counter rolls back.
CREATE TABLE anvilmq_schema (
    id bigint PRIMARY KEY,
    version bigint NOT NULL,
    last_scheduler_id bigint NOT NULL
);
-- next
INSERT INTO anvilmq_schema (id, version, last_scheduler_id) VALUES (1, 0, 0);
