-- A queue's max_completed is -1 if it is unset. Earlier versions stored their default of 10,000 instead.
UPDATE queues SET max_completed = -1 WHERE max_completed = 10000;
