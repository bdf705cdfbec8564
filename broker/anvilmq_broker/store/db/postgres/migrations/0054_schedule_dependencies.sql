-- The names in a scheduler's `after`, each between spaces, or NULL. An earlier release would ignore `after`.
ALTER TABLE schedulers ADD COLUMN runs_after text COLLATE "C";
-- next
CREATE INDEX schedulers_with_inputs ON schedulers (name) WHERE runs_after IS NOT NULL;
