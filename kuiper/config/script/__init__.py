"""Composition of the job_conf of a script job. It has no groups, so Hydra has nothing to compose."""
