"""A stored queue gets a name of another partition."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import Any

import pytest
from server import serving

import ringway


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ringway.Client]:
    folder = tmp_path_factory.mktemp("renaming")
    with serving(folder, "--data", str(folder / "data")) as where, ringway.connect(where) as client:
        yield client


def elsewhere(client: ringway.Client, name: str) -> str:
    partition_of = client.carrier.engine.partition_of
    names = (f"{name}-{number}" for number in count())
    return next(other for other in names if partition_of(other) != partition_of(name))


@pytest.mark.parametrize("level", ["memory", "written"])
def test_all_parts_of_a_queue_move(client: ringway.Client, name: str, level: Any) -> None:
    queue = client.declare(name, lease=7, level=level)
    options, figures = queue.options(), queue.stat()
    queue.bind(f"{name}.*")
    queue.put_many(["dead", "one", "two"])
    queue.take()[0].reject()
    queue.pause("takes")
    queue.rename(new := elsewhere(client, name))
    assert {it.name for it in client.queues(name)} & {name, f"{name}.dead"} == set()
    assert (queue.describe().name, queue.describe().paused) == (new, "takes")
    assert (queue.options(), queue.stat()["level"]) == (options, figures["level"])
    queue.resume()
    client.publish(f"{name}.x", "three")
    assert queue.redrive().moved == 1
    assert [it.payload for it in queue.take(10)] == [b"one", b"two", b"three", b"dead"]


def test_state_that_cannot_move_is_refused_before_any_change(
    client: ringway.Client, name: str
) -> None:
    queue = client.declare(name)
    new = elsewhere(client, name)
    queue.put("one")
    [message] = queue.take()
    with pytest.raises(ringway.OtherShard, match="leased"):
        queue.rename(new)
    message.release()
    group = queue.group("audit")
    with pytest.raises(ringway.OtherShard, match="groups"):
        queue.rename(new)
    group.delete()
    client.declare(new)
    with pytest.raises(ringway.Conflict, match="there already"):
        queue.rename(new)
    client.open(new).delete()
    queue.alter(track="1h")
    with pytest.raises(ringway.Conflict, match="tracked jobs"):
        queue.rename(new)
    assert (queue.describe().paused, queue.stat()["ready"], client.queues(new)) == (
        "nothing",
        1,
        [],
    )


@pytest.mark.parametrize("limit", [{"messages_max": 2}, {"bytes_max": 1 << 20}])
def test_a_queue_over_its_limits_loses_nothing(
    client: ringway.Client, name: str, limit: Any
) -> None:
    queue = client.declare(name, when_full="drop-oldest")
    for _ in range(2):
        queue.put_many([bytes(60_000)] * 10)
    queue.alter(**limit)
    with pytest.raises(ringway.OtherShard, match="over its limits"):
        queue.rename(elsewhere(client, name))
    assert queue.stat()["ready"] == 20
