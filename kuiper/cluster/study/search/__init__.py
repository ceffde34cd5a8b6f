"""The search of a study: its state, its submit, and the step that drives it. `kuiper.results.choice` ranks."""
