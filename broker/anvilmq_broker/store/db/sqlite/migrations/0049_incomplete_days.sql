-- Lets each run of a template find out whether its schedulers have a tick that is not done, without reading their history.
CREATE INDEX tick_days_incomplete ON tick_days (scheduler_id, day) WHERE unfinished + failed + cancelled + skipped + missed > 0;
