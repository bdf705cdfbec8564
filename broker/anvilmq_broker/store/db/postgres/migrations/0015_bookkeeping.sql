-- A commit's counters, job counts and producer responses, until they are folded into their own tables.
ALTER TABLE events ADD COLUMN bookkeeping bytea;
