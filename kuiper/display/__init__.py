"""Progress and results in a terminal or a notebook, for both the command line and the Python API."""
