"""Schedules decide which rows count, and when."""
