-- name: all_restart_graces
-- Load the grace periods at startup.
SELECT token, period_ms FROM restart_graces ORDER BY token;

-- name: insert_restart_graces
-- Store the grace periods of a planned restart.
-- rows: token text, period_ms int
INSERT INTO restart_graces (token, period_ms) SELECT :token, :period_ms FROM rows;

-- name: delete_restart_graces
-- Delete the grace periods of leases that their workers have renewed.
-- each: token text
DELETE FROM restart_graces WHERE token IN (SELECT :token FROM rows);

-- name: delete_all_restart_graces
-- Delete the grace periods of earlier restarts.
DELETE FROM restart_graces WHERE true;
