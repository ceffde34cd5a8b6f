"""The folder that comes first on a script's PYTHONPATH."""
