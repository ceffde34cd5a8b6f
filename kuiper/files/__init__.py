"""Readers of users' files: `text` decodes every text file, and `table` reads every table.

Importing these modules loads only the standard library, so the control plane can use them.
"""
