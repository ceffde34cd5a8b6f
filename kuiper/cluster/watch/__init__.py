"""The watcher of running jobs, which fetches their records and forwards them to dashboards."""
