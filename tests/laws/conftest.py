"""Fixtures for the property tests."""

from tests.support.stage import stage  # noqa: F401 - a fixture
