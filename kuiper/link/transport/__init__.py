"""Transports move rows and report lost processes."""
