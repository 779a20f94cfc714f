"""Job control while servers restart and limits change."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from server import free_port, serving, until

import ringway


def test_the_wait_for_a_job_outlives_a_restart(tmp_path: Path) -> None:
    port, flags = free_port(), ("--data", str(tmp_path / "data"))
    with ThreadPoolExecutor() as threads, ringway.connect(f"127.0.0.1:{port}") as client:
        with serving(tmp_path, *flags, port=port):
            queue = client.declare("jobs", track=3600)
            queue.put(id="one")
            result = threads.submit(queue.job("one").result, 50)
        with serving(tmp_path, *flags, port=port):
            queue.take()[0].reply("done")
            assert result.result() == b"done"


def test_a_lost_queue_gets_its_controls_again(tmp_path: Path) -> None:
    port = free_port()
    app = ringway.Tasks("tasks", f"127.0.0.1:{port}", track=5)
    with ringway.connect(f"127.0.0.1:{port}") as client:
        with serving(tmp_path, port=port):
            queue = client.declare("jobs", rate="1/s", concurrency=1)
            queue.alter(concurrency=2)
            tasks = app.queue
        with serving(tmp_path, port=port):
            assert queue.controls() == ringway.Controls("1/s", 2)
            assert tasks.controls().track is None
            assert app.queue.controls().track == 5
            client.open("tasks").delete()
            assert app.task(name="nothing")(lambda: None).put().state() == "waiting"
            assert app.queue.controls().track == 5
            app.close()


@pytest.mark.parametrize("kind", ["consume", "subscribe"])
def test_a_consumer_follows_changed_limits(kind: str, address: str, name: str) -> None:
    with ringway.connect(address) as client:
        queue = client.declare(name)
        queue.put_many([b""] * 20_000)
        loop = queue.consume(prefetch=3) if kind == "consume" else queue.subscribe(3)

        def leased() -> int:
            message, count = next(loop), queue.stat()["leased"]
            message.ack()
            return count

        with loop:
            for concurrency, most in [(0, 3), (9, 1), (0, 3)]:
                queue.alter(concurrency=concurrency)
                until(lambda: max(leased() for _ in range(3)) == most)  # noqa: B023
