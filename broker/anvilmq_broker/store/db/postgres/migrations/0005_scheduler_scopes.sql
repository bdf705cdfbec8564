ALTER TABLE schedulers ADD COLUMN author_scope text COLLATE "C" NOT NULL DEFAULT '*';
-- next
ALTER TABLE schedulers ADD COLUMN template_queues text COLLATE "C" NOT NULL DEFAULT '';
