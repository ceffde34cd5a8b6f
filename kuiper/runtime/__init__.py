"""The life of one process of a job: build its parts, run its role, and recover from failures."""
