"""Compatibility with other releases: old names, old configurations, and the format versions of stored files."""
