"""The functions that build the parts of a job. `kuiper.runtime.build_steps` calls them in order."""
