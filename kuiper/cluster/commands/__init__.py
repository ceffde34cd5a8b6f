"""Commands that inspect hosts or runs and start no job: plan, doctor, trust, setup, logs and clean."""
