-- How a step or wait ended, encoded as `Details` in domain/messages/checkpoints.py.
ALTER TABLE checkpoints ADD COLUMN details BLOB;
