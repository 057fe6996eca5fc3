
# This is appended to aio-pika's conftest.py. It replaces the two definitions that need Docker.
import os

import pytest
from yarl import URL


def pytest_configure(config):
    """The original checks that Docker runs."""


@pytest.fixture(scope="session")
def amqp_direct_url():
    return URL(os.environ["AMQP_URL"])
