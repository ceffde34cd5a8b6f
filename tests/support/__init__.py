"""Helpers that several test files share. No file imports a test file."""
