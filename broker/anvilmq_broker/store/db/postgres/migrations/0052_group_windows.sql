-- The starts that count toward a group's rate limit, as (age at rate_at, number of starts) pairs. They replace rate_level.
ALTER TABLE groups ADD COLUMN recent_starts bytea;
