"""The search of a study: its rule, its state, its submit, and the step that drives it.

`kuiper.spec.study_search` reads its keys. `kuiper.display.search` and `kuiper.analysis.report.search` show its state.
"""
