-- name: get_template
-- A template by name.
-- params: name text
SELECT name, content_hash, owner, spec, created_ms, updated_ms FROM templates WHERE name = :name;

-- name: put_template
-- What a template says, and whose it is.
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
-- A template; its flows go on.
-- params: name text
DELETE FROM templates WHERE name = :name;

-- name: user_of_template
-- The first definition that runs the template.
-- params: template text
SELECT name FROM schedulers WHERE template = :template AND template IS NOT NULL ORDER BY name LIMIT 1;

-- name: find_run
-- Receipts of the runs of a template under one run key; of several the live one counts.
-- params: key text
SELECT queue_id, name, job_id, job_created_ms, digest, expires_at, content_hash FROM receipts
WHERE key = :key AND content_hash IS NOT NULL;

-- name: name_run
-- The receipt of a root that has just been added stands for a run.
-- params: queue_id small, name text, key text, content_hash text
UPDATE receipts SET content_hash = :content_hash WHERE queue_id = :queue_id AND name = :name AND key = :key;

-- name: list_templates
-- A page by name; from_name and below_name bound a prefix.
-- params: after text, from_name text, below_name text, page small
SELECT name, content_hash, owner, spec, created_ms, updated_ms FROM templates
WHERE name > :after AND name >= :from_name AND name < :below_name ORDER BY name LIMIT :page;

-- name: list_owned_templates
-- A page of templates with an owner.
-- params: kind text, namespace text, owner_name text, name text, page small
SELECT owner_kind, owner_namespace, owner_name, name, owner FROM templates
WHERE owner_kind IS NOT NULL AND (owner_kind, owner_namespace, owner_name, name) > (:kind, :namespace, :owner_name, :name)
ORDER BY owner_kind, owner_namespace, owner_name, name LIMIT :page;
