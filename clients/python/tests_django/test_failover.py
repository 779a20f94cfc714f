"""``enqueue()`` and the results of its tasks while a cluster of three hosts changes its leader."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from pools import PATIENCE
from project import Project, Result, finished
from server import address_of, start_cluster, until

import ringway


def test_each_job_is_stored_once(project: Project, shop: Any, tmp_path: Path) -> None:
    results: list[tuple[int, Result]] = []
    is_over = threading.Event()

    def produce(number: int) -> None:
        while not is_over.is_set():
            results.append((number, result := shop.echo.enqueue(number)))
            if number % 2:
                result.refresh()

    def progress() -> None:
        wanted = len(results) + 30
        until(lambda: len(results) >= wanted or any(it.done() for it in producers), PATIENCE)

    with ExitStack() as stack:
        hosts = start_cluster(stack, tmp_path)
        project.address = address_of(hosts)
        project.client = stack.enter_context(ringway.connect(project.address, timeout=PATIENCE))
        project.configure(address=project.address, timeout=PATIENCE, retries=5)
        pool = project.work(SHOP_SERVER=project.address)
        with ThreadPoolExecutor(4) as threads:
            producers = [threads.submit(produce, number) for number in range(4)]
            try:
                progress()
                hosts[0].stop()
                progress()
            finally:
                is_over.set()
        for producer in producers:
            producer.result()
        assert all(finished(it).return_value == number for number, it in results)
        pool.stop()
        # Each message that is stored takes the next sequence. The high bits are its priority.
        sequence = pool.queue.job(shop.turn.enqueue().id).details().sequence
        assert sequence and sequence % 2**60 == len(results)
