-- name: insert_waiting_jobs
-- Insert queued jobs that have default options.
-- params: created_ms int
-- rows: id int, queue_id small, name text, state small, priority small, run_at int, ready_at int, ready_seq int
INSERT INTO jobs (id, created_ms, queue_id, name, state, priority, run_at, ready_at, ready_seq)
SELECT :id, :created_ms, :queue_id, :name, :state, :priority, :run_at, :ready_at, :ready_seq
FROM rows WHERE true;

-- name: insert_waiting_jobs_of_a_kind
-- Insert ready jobs that have default options and share a queue, name and priority.
-- params: created_ms int, queue_id small, name text, priority small
-- each: id int
INSERT INTO jobs (id, created_ms, queue_id, name, state, priority, run_at, ready_at, ready_seq)
SELECT :id, :created_ms, :queue_id, :name, WAITING, :priority, :created_ms, :created_ms, :id
FROM rows WHERE true;

-- name: insert_started_jobs_of_a_kind
-- Insert jobs that start immediately and share a queue, name and priority. `packed` is "<job ID> <worker ID>".
-- params: created_ms int, queue_id small, name text, priority small
-- pairs: token text, packed text
INSERT INTO jobs (id, created_ms, queue_id, name, state, priority, run_at, attempt, starts, token, worker_id, started_at)
SELECT packed_id(:packed), :created_ms, :queue_id, :name, ACTIVE, :priority, :created_ms, 1, 1, :token,
    packed_text(:packed), :created_ms
FROM rows WHERE true;

-- name: insert_started_jobs
-- Insert jobs that have default options and start immediately.
-- params: created_ms int
-- rows: id int, queue_id small, name text, priority small, token text, worker_id text
INSERT INTO jobs (id, created_ms, queue_id, name, state, priority, run_at, attempt, starts, token, worker_id, started_at)
SELECT :id, :created_ms, :queue_id, :name, ACTIVE, :priority, :created_ms, 1, 1, :token, :worker_id, :created_ms
FROM rows WHERE true;

-- name: insert_runs
-- Insert scheduled jobs that have default options.
-- params: created_ms int
-- rows: id int, queue_id small, name text, state small, priority small, run_at int, ready_at int, ready_seq int
-- rows: scheduler_id int, scheduler text, tick_ms int
INSERT INTO jobs (
    id, created_ms, queue_id, name, state, priority, run_at, ready_at, ready_seq, scheduler_id, scheduler, tick_ms
)
SELECT :id, :created_ms, :queue_id, :name, :state, :priority, :run_at, :ready_at, :ready_seq, :scheduler_id, :scheduler,
    :tick_ms
FROM rows WHERE true;

-- name: insert_jobs
-- Insert jobs with any options.
-- params: created_ms int
-- rows: id int, queue_id small, name text, state small, priority small, run_at int, ready_at int
-- rows: ready_seq int, traits small, attempt small, starts small, token text, worker_id text, claim_id text
-- rows: started_at int, timeout_at int, max_attempts small, lease_ms int, attempt_timeout_ms int, max_stalled small
-- rows: max_starts small, jitter_permille small, retain_completed_ms int, retain_failed_ms int
-- rows: receipt_ttl_ms int, expires_at int, group_id text, order_key int, scheduler_id int, scheduler text, tick_ms int
INSERT INTO jobs (
    id, created_ms, queue_id, name, state, priority, run_at, ready_at, ready_seq, traits, attempt, starts, token, worker_id,
    claim_id, started_at, timeout_at, max_attempts, lease_ms, attempt_timeout_ms, max_stalled, max_starts, jitter_permille,
    retain_completed_ms, retain_failed_ms, receipt_ttl_ms, expires_at, group_id, order_key,
    scheduler_id, scheduler, tick_ms
)
SELECT :id, :created_ms, :queue_id, :name, :state, :priority, :run_at, :ready_at, :ready_seq, :traits, :attempt, :starts,
    :token, :worker_id, :claim_id, :started_at, :timeout_at, :max_attempts, :lease_ms, :attempt_timeout_ms, :max_stalled,
    :max_starts, :jitter_permille, :retain_completed_ms, :retain_failed_ms, :receipt_ttl_ms, :expires_at, :group_id,
    :order_key, :scheduler_id, :scheduler, :tick_ms
FROM rows WHERE true;

-- name: insert_bodies
-- Insert payloads that have no metadata except a shared content type. `packed` is the payload's offset in `data`
-- shifted left by 26 bits, plus its length.
-- params: content_type text, data blob
-- pairs: job_id int, packed int
INSERT INTO job_bodies (job_id, content_type, data)
SELECT :job_id, :content_type, substr(:data, :packed >> 26, :packed & 67108863)
FROM rows WHERE true;

-- name: insert_full_bodies
-- Insert payloads with their headers, labels, backoff and key.
-- rows: job_id int, content_type text, headers blob, labels blob, backoff blob, idempotency_key text, data blob
INSERT INTO job_bodies (job_id, content_type, headers, labels, backoff, idempotency_key, data)
SELECT :job_id, :content_type, :headers, :labels, :backoff, :idempotency_key, :data
FROM rows WHERE true;

-- name: get_producers
-- Get the latest response of each producer.
-- each: producer_id text
SELECT producer_id, seq, answer FROM producers WHERE producer_id IN (SELECT :producer_id FROM rows);

-- name: put_producers
-- Store each producer's latest response, so that a retried request can be replayed.
-- params: used_at int
-- rows: producer_id text, seq int, answer blob
INSERT INTO producers (producer_id, seq, answer, used_at) SELECT :producer_id, :seq, :answer, :used_at FROM rows WHERE true
ON CONFLICT (producer_id) DO UPDATE SET seq = excluded.seq, answer = excluded.answer, used_at = excluded.used_at;
