"""The work folder: a job's own copy of its project. Scripts and training jobs with the user's code both run in one."""
