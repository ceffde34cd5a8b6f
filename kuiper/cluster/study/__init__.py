"""The jobs of a study together: reuse of earlier runs, balancing between hosts, and searches."""
