-- A trigger (1) with other inputs becomes a kind of its own (5), because it concerns all earlier ticks.
UPDATE manual_runs SET kind = 5 WHERE kind = 1 AND EXISTS (
    SELECT 1 FROM jobs AS j WHERE j.id = manual_runs.job_id AND j.has_other_inputs = 1
);
-- next
-- Only a plain trigger keeps a tick that was merely guessed (link 3). Other runs concern all earlier ticks anyway.
UPDATE manual_runs SET tick_ms = 0 WHERE link = 3 AND kind <> 1;
-- next
-- A run that was removed before schema 33 may have saved steps, so a repair must not start it again unasked.
UPDATE ticks SET has_steps = 1 WHERE has_steps IS NULL AND run_id IS NOT NULL;
