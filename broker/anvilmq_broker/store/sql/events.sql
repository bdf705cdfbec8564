-- name: commit_at_event
-- Get the last stored commit that starts at or before an event number.
-- params: number int
SELECT first, at_ms, transitions FROM events WHERE first <= :number ORDER BY first DESC LIMIT 1;

-- name: first_event_after
-- Get the first event of the next stored commit.
-- params: number int
-- returns: value?
SELECT first FROM events WHERE first > :number ORDER BY first LIMIT 1;

-- name: first_event_since
-- Get the first event that was committed at or after a given time.
-- Adding 0 keeps PostgreSQL from scanning the primary key for the first match.
-- params: at_ms int
-- returns: value
SELECT min(first + 0) FROM events WHERE at_ms = (SELECT min(at_ms) FROM events WHERE at_ms >= :at_ms);

-- name: commits_between
-- Get the commits that contain a range of events.
-- params: low int, high int
SELECT first, at_ms, body FROM events
WHERE first >= (SELECT max(first) FROM events WHERE first <= :low) AND first <= :high ORDER BY first;

-- name: links_of_jobs
-- Get the scheduler, group, flow and custom ID of the jobs that have any.
-- each: id int
-- returns: JobLinksRow
SELECT j.id, j.scheduler, j.tick_ms, j.group_id, j.flow_id, j.flow_created_ms, j.custom_id
FROM rows CROSS JOIN jobs AS j ON j.id = :id
WHERE coalesce(j.tick_ms, j.order_key, j.flow_created_ms) IS NOT NULL OR j.custom_id IS NOT NULL;

-- name: result_of_completion
-- Get a job's result, unless the job has been retried since it completed at the given time.
-- params: id int, finished_at int
SELECT r.content_type, r.data FROM jobs AS j LEFT JOIN results AS r ON r.job_id = j.id
WHERE j.id = :id AND j.finished_at = :finished_at;

-- name: get_progress
-- Get a job's latest progress.
-- params: job_id int
-- returns: value?
SELECT progress FROM job_progress WHERE job_id = :job_id;
