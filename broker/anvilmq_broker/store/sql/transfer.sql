-- name: get_transfer_marker
-- Get the record of the last migration to or from another store.
-- returns: value?
SELECT value FROM meta WHERE key = 'transfer';

-- name: set_transfer_marker
-- Record this database's part in a migration between stores.
-- params: value text
INSERT INTO meta (key, value) VALUES ('transfer', :value) ON CONFLICT (key) DO UPDATE SET value = excluded.value;
