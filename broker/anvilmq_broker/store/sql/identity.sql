-- name: get_store_id
-- Get the identity of the data.
-- returns: value?
SELECT value FROM meta WHERE key = 'store_id';

-- name: set_store_id
-- Give the data an identity.
-- params: value text
INSERT INTO meta (key, value) VALUES ('store_id', :value);

-- name: clear_store_id
-- Make the next engine choose a new identity.
DELETE FROM meta WHERE key = 'store_id';

-- name: get_restore_origin
-- Get the record of the restore that created the data.
-- returns: value?
SELECT value FROM meta WHERE key = 'restore_origin';

-- name: set_restore_origin
-- Record the restore that created the data.
-- params: value text
INSERT INTO meta (key, value) VALUES ('restore_origin', :value) ON CONFLICT (key) DO UPDATE SET value = excluded.value;

-- name: get_broker_uid
-- Get the UID of the Broker resource that last claimed the data.
SELECT value FROM meta WHERE key = 'broker_uid';

-- name: set_broker_uid
-- Record the Broker resource that claims the data.
-- params: value text
INSERT INTO meta (key, value) VALUES ('broker_uid', :value) ON CONFLICT (key) DO UPDATE SET value = excluded.value;

-- name: clear_broker_uid
-- Forget the Broker resource that claimed the data.
DELETE FROM meta WHERE key = 'broker_uid';
