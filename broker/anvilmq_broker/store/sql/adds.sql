-- name: get_producers
-- Get the latest response of each producer.
-- each: producer_id text
SELECT producer_id, seq, answer FROM producers WHERE producer_id IN (SELECT :producer_id FROM rows);

-- name: put_producers
-- Store each producer's latest response, so that a retried request can be replayed.
-- rows: producer_id text, seq int, answer blob, used_at int
INSERT INTO producers (producer_id, seq, answer, used_at) SELECT :producer_id, :seq, :answer, :used_at FROM rows WHERE true
ON CONFLICT (producer_id) DO UPDATE SET seq = excluded.seq, answer = excluded.answer, used_at = excluded.used_at;
