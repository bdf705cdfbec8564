-- name: get_template
-- Load a template by name.
-- params: name text
SELECT name, content_hash, owner, spec, created_ms, updated_ms FROM templates WHERE name = :name;

-- name: get_small_templates
-- Load the templates with these names, except those above a size.
-- params: max_bytes int
-- each: name text
SELECT t.name, t.content_hash, t.owner, t.spec, t.created_ms, t.updated_ms
FROM rows CROSS JOIN templates AS t ON t.name = :name WHERE length(t.spec) <= :max_bytes;

-- name: put_template
-- Insert or update a template.
-- params: name text, content_hash text, owner_kind text, owner_namespace text, owner_name text, owner blob, spec blob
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

-- name: delete_template
-- Delete a template.
-- params: name text
DELETE FROM templates WHERE name = :name;

-- name: user_of_template
-- Get the first scheduler that uses a template.
-- params: template text
SELECT name FROM schedulers WHERE template = :template AND template IS NOT NULL ORDER BY name LIMIT 1;

-- name: find_run
-- List the receipts of template runs with this key, including expired ones.
-- params: key text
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

-- name: list_owned_templates
-- Get a page of the templates that have an owner.
-- params: kind text, namespace text, owner_name text, name text, page small
SELECT owner_kind, owner_namespace, owner_name, name, owner FROM templates
WHERE owner_kind IS NOT NULL AND (owner_kind, owner_namespace, owner_name, name) > (:kind, :namespace, :owner_name, :name)
ORDER BY owner_kind, owner_namespace, owner_name, name LIMIT :page;
