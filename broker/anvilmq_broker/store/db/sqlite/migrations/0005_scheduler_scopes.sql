-- The queue patterns of the token that last stored the scheduler, separated by spaces.
ALTER TABLE schedulers ADD COLUMN author_scope TEXT NOT NULL DEFAULT '*';
-- next
-- The queues of the last version of its template that the scheduler could run, separated by spaces. Empty if unknown.
ALTER TABLE schedulers ADD COLUMN template_queues TEXT NOT NULL DEFAULT '';
