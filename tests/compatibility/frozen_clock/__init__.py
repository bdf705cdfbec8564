"""Put this directory on PYTHONPATH to freeze the wall clock of every process of a broker."""
