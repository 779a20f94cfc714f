"""Durability levels, and restarts of a server that stores its queues."""

from __future__ import annotations

from pathlib import Path

import pytest
from server import serving

import ringway
from ringway.core.options import Level

LEVELS: list[tuple[Level, int]] = [("memory", 0), ("written", 1), ("durable", 2)]


def storing(folder: Path) -> tuple[str, ...]:
    """The flags of a server that stores its queues in this folder."""
    return "--data", str(folder / "data")


def test_a_queue_has_the_level_that_the_program_chose(tmp_path: Path) -> None:
    with serving(tmp_path, *storing(tmp_path)) as address, ringway.connect(address) as client:
        assert client.declare("plain").put(b"x").acknowledged == "durable"
        for level, number in LEVELS:
            queue = client.declare(level, level=level)
            placed = queue.put(b"x")
            assert (placed.acknowledged, placed.level) == (level, number)
            queue.alter(lease=5)
            assert queue.stat()["level"] == number
        written = client.open("written")
        written.alter(level="durable")
        assert written.stat()["level"] == 2


def test_without_data_every_queue_is_in_memory(address: str, name: str) -> None:
    with ringway.connect(address) as client:
        assert client.declare(name, level="memory").put(b"x").acknowledged == "memory"
        with pytest.raises(ringway.Unsupported, match="--in-memory"):
            client.declare(f"{name}-2", level="durable")


def test_a_restart_keeps_stored_queues_and_leases(tmp_path: Path) -> None:
    """A queue that the server does not know afterwards was deleted, and stays deleted."""
    with serving(tmp_path, *storing(tmp_path)) as address:
        client = ringway.connect(address)
        queue, gone = client.declare("jobs"), client.declare("gone")
        queue.put_many([b"1", b"2"])
        [first] = queue.take()
    port = int(address.split(":")[1])
    with (
        serving(tmp_path, *storing(tmp_path), port=port),
        client,
        ringway.connect(address) as admin,
    ):
        first.ack()
        assert [message.payload for message in queue.take(10)] == [b"2"]
        admin.open("gone").delete()
        with pytest.raises(ringway.NoSuchQueue):
            gone.put(b"x")
        assert [listed.name for listed in admin.queues()] == ["jobs"]
