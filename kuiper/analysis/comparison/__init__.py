"""The calculation behind every table: select, arrange, measure, rank and explain. `steps.py` calls them in order."""
