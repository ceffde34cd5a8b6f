"""Start a run again: resume, retry, fork, move and recover."""
