-- The schema is unchanged. An earlier release must refuse this database, because it would ignore a scheduler's `after`.
SELECT 1;
