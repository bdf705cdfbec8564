-- name: get_template
-- Load a template by name.
-- params: name text
-- returns: TemplateRow
SELECT name, content_hash, owner, spec, created_ms, updated_ms FROM templates WHERE name = :name;

-- name: get_template_spec
-- Load only the specification of a template.
-- params: name text
-- returns: value?
SELECT spec FROM templates WHERE name = :name;

-- name: get_small_templates
-- Load the templates with these names, except those above a size.
-- params: max_bytes int
-- each: name text
-- returns: TemplateRow
SELECT t.name, t.content_hash, t.owner, t.spec, t.created_ms, t.updated_ms
FROM rows CROSS JOIN templates AS t ON t.name = :name WHERE length(t.spec) <= :max_bytes;

-- name: put_template
-- Insert or update a template.
-- params: name text, content_hash text, owner_kind text?, owner_namespace text?, owner_name text?, owner blob?, spec blob
-- params: created_ms int, updated_ms int
INSERT INTO templates (
    name, content_hash, owner_kind, owner_namespace, owner_name, owner, spec, created_ms, updated_ms
)
VALUES (
    :name, :content_hash, :owner_kind, :owner_namespace, :owner_name, :owner, :spec, :created_ms, :updated_ms
)
ON CONFLICT (name) DO UPDATE SET
    content_hash = excluded.content_hash, owner_kind = excluded.owner_kind, owner_namespace = excluded.owner_namespace,
    owner_name = excluded.owner_name, owner = excluded.owner, spec = excluded.spec, updated_ms = excluded.updated_ms;

-- name: templates_of_roots
-- Get the template of each flow that has one. With IS NOT NULL, PostgreSQL could scan all of flows_of_template.
-- The last column is 0 unless the flow is a manual run of a scheduler.
-- each: root_id int
-- not null: template
SELECT f.root_id, f.template, j.created_ms, (SELECT count(*) FROM manual_runs AS m WHERE m.job_id = f.root_id)
FROM rows CROSS JOIN flows AS f ON f.root_id = :root_id CROSS JOIN jobs AS j ON j.id = f.root_id
WHERE coalesce(f.template, '') <> '';

-- name: record_template_result
-- Record the run that finished last.
-- params: name text, state small, finished_ms int
UPDATE templates SET last_state = :state, last_finished_ms = :finished_ms WHERE name = :name;

-- name: mark_direct_run
-- Record that no scheduler or FlowRun reports the outcome of a run.
-- params: root_id int
UPDATE flows SET is_direct = 1 WHERE root_id = :root_id;

-- name: count_template_failure
-- Count the failure of such a run.
-- params: root_id int, flow_id text, reason small, failed_ms int
UPDATE templates
SET failed_count = coalesce(failed_count, 0) + 1, failed_flow_id = :flow_id, failed_reason = :reason, failed_ms = :failed_ms
WHERE name = (SELECT template FROM flows WHERE root_id = :root_id AND is_direct = 1);

-- name: get_template_results
-- Get the run of each template that finished last.
-- each: name text
-- returns: TemplateResultRow
SELECT t.name, t.last_state, t.last_finished_ms, t.failed_count, t.failed_flow_id, t.failed_reason, t.failed_ms
FROM rows CROSS JOIN templates AS t ON t.name = :name;

-- name: delete_template
-- Delete a template.
-- params: name text
DELETE FROM templates WHERE name = :name;

-- name: user_of_template
-- Get the first scheduler that uses a template.
-- params: template text
-- returns: value?
SELECT name FROM schedulers WHERE template = :template AND template IS NOT NULL ORDER BY name LIMIT 1;

-- name: find_run
-- List the receipts of template runs with this key, including expired ones.
-- params: key text
-- returns: RunReceiptRow
SELECT queue_id, name, job_id, job_created_ms, digest, expires_at, content_hash FROM receipts
WHERE key = :key AND content_hash IS NOT NULL;

-- name: mark_template_run
-- Mark a new root's receipt as belonging to a template run.
-- params: queue_id small, name text, key text, content_hash text
UPDATE receipts SET content_hash = :content_hash WHERE queue_id = :queue_id AND name = :name AND key = :key;

-- name: list_templates
-- Get the name and size of a page of templates, within a range of names.
-- params: after text, from_name text, below_name text, page small
SELECT name, length(spec) FROM templates
WHERE name > :after AND name >= :from_name AND name < :below_name ORDER BY name LIMIT :page;

-- name: set_template_owner
-- Update the details of a template's owner.
-- params: name text, owner blob
UPDATE templates SET owner = :owner WHERE name = :name;

-- name: list_owned_templates
-- Get a page of the templates that have an owner.
-- params: kind text, namespace text, owner_name text, name text, page small
-- returns: OwnedTemplateRow(TemplateResultRow)
-- not null: owner_namespace, owner_name, owner
SELECT name, last_state, last_finished_ms, failed_count, failed_flow_id, failed_reason, failed_ms, owner_kind,
    owner_namespace, owner_name, owner
FROM templates
WHERE owner_kind IS NOT NULL AND (owner_kind, owner_namespace, owner_name, name) > (:kind, :namespace, :owner_name, :name)
ORDER BY owner_kind, owner_namespace, owner_name, name LIMIT :page;

-- name: put_template_uses
-- Record the templates that a graph uses.
-- params: graph_id int
-- rows: name text, revision text
INSERT INTO template_uses (graph_id, name, revision) SELECT :graph_id, :name, :revision FROM rows WHERE true
ON CONFLICT (graph_id, name) DO UPDATE SET revision = excluded.revision;

-- name: inherited_template_uses
-- List the templates that a node and the graphs around it use. A called graph is a run of its own.
-- params: id int
WITH RECURSIVE reached (id) AS (
    SELECT :id UNION ALL
    SELECT e.parent_id FROM reached CROSS JOIN jobs AS j ON j.id = reached.id CROSS JOIN edges AS e ON e.child_id = j.id
    WHERE j.traits & FLAG_CALLED = 0
)
SELECT u.graph_id, u.name, u.revision FROM reached CROSS JOIN template_uses AS u ON u.graph_id = reached.id;

-- name: delete_template_uses
-- Forget the templates of graphs that have ended.
-- each: id int
DELETE FROM template_uses WHERE graph_id IN (SELECT :id FROM rows) RETURNING name, revision;

-- name: keep_template_revision
-- Copy a template that is about to change, if a graph is pinned to it.
-- params: name text, revision text
INSERT INTO template_revisions (name, revision, spec) SELECT t.name, :revision, t.spec FROM templates AS t
WHERE t.name = :name AND EXISTS (SELECT 1 FROM template_uses AS u WHERE u.name = :name AND u.revision = :revision)
ON CONFLICT (name, revision) DO NOTHING;

-- name: delete_unused_template_revision
-- Delete an old revision unless a graph is still pinned to it.
-- params: name text, revision text
DELETE FROM template_revisions WHERE name = :name AND revision = :revision
AND NOT EXISTS (SELECT 1 FROM template_uses AS u WHERE u.name = :name AND u.revision = :revision);

-- name: get_template_revision
-- Load an old revision of a template.
-- params: name text, revision text
-- returns: value?
SELECT spec FROM template_revisions WHERE name = :name AND revision = :revision;

-- name: count_template_uses
-- Count the graphs that are not pinned, and those on each old revision, up to a limit.
-- params: name text, max_rows small
SELECT reached.revision, (
    SELECT count(*) FROM (
        SELECT 1 FROM template_uses AS u WHERE u.name = :name AND u.revision = reached.revision LIMIT :max_rows
    ) AS checked
) FROM (SELECT revision FROM template_revisions WHERE name = :name UNION ALL SELECT '') AS reached;

-- name: template_of_flow
-- Get the template that a flow was created from.
-- params: root_id int
-- returns: value?
SELECT template FROM flows WHERE root_id = :root_id;

-- name: export_template_uses
-- Export the templates of unfinished graphs.
SELECT graph_id, name, revision FROM template_uses ORDER BY graph_id, name;

-- name: export_template_revisions
-- Export the old revisions of templates.
SELECT name, revision, spec FROM template_revisions ORDER BY name, revision;
