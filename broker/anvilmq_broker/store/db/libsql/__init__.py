"""The file database. It uses the libsql package or the sqlite3 module."""
