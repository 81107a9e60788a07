"""The commands for data directories and backups."""
