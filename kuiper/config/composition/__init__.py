"""Composition of the job_conf of a training job. `steps.py` calls the steps in order."""
