"""The file database. It uses libsql when that is installed, and sqlite3 otherwise."""
