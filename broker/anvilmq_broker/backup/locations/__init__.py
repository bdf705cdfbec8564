"""The places where backups are stored."""
