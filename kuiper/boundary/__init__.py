"""Calls of the functions that define a user's method: arguments, seeding, state, trials and later checks."""
