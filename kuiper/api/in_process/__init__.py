"""One simulation in the calling process: `kuiper run` and `simulate(in_process=True)`."""
