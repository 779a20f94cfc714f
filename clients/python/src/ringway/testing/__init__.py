"""Runs tasks and the functions of pools in unit tests, without a server.

with ringway.testing.Pool():
    assert invoice.put(order=7).result() == {"order": 7}

assert thumbnail(ringway.testing.job(b"cat")) == b"CAT"
"""

from ringway.tasks.app import running
from ringway.testing.jobs import job
from ringway.testing.pool import Pool, Put

__all__ = ["Pool", "Put", "job", "running"]
