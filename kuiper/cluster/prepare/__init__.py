"""Everything that happens before a job starts: checks, environments, data, code and run files."""
