"""Scores of a model on test, validation and clients' data."""
