"""Run the published studies, keep one line per finished run, and write their tables from those lines."""
