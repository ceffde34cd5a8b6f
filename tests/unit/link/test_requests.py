"""The end of the requests that a worker answers."""

import asyncio

import pytest

from kuiper.errors import JobFailed
from kuiper.link import Channel
from kuiper.link.transport.requests import Requests


def test_the_first_end_counts() -> None:
    """The other servers say goodbye because the first one is gone: that is no success."""
    requests = Requests(Channel("model", 1, 3))
    requests.end("closed the connection without a goodbye")
    requests.end(None)
    with pytest.raises(JobFailed, match="the server is gone"):
        asyncio.run(requests.next())
