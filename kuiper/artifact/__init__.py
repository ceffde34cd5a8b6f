"""Artifacts: anonymous archives of a job or study, which unpack into a small project.

An archive is written from lists of permitted files and fields, since removing known names would miss others.
"""
