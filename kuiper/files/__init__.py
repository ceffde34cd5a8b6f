"""Readers of users' files: `text` decodes every text file, and `table` reads every table.

None of these modules imports torch, so the control plane can use them.
"""
