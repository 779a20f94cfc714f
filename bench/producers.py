"""A Python producer that sends one message a call, with Ringway's client or with redis-py.

    python3 bench/producers.py ringway|redis HOST:PORT TASKS SECONDS

With 0 tasks it is a plain loop of blocking calls. It prints the messages a second, and the CPU time
of all its threads for a message in nanoseconds. bench/src/suite/producers.rs runs it.
"""

import asyncio
import sys
from functools import partial
from time import monotonic, process_time_ns

PAYLOAD = b"x" * 100
WARM_UP_SECONDS = 0.2


def in_a_loop(put, seconds):
    messages, end = 0, monotonic() + seconds
    while not messages or monotonic() < end:
        put(PAYLOAD)
        messages += 1
    return messages


async def in_tasks(put, tasks, seconds):
    end = monotonic() + seconds

    async def produce():
        messages = 0
        while not messages or monotonic() < end:
            await put(PAYLOAD)
            messages += 1
        return messages

    return sum(await asyncio.gather(*(produce() for _ in range(tasks))))


def measure(produce, seconds):
    produce(WARM_UP_SECONDS)
    began, began_ns = monotonic(), process_time_ns()
    messages = produce(seconds)
    print(round(messages / (monotonic() - began)), (process_time_ns() - began_ns) // messages)


def main(server, address, tasks, seconds):
    run = asyncio.new_event_loop().run_until_complete if tasks else lambda result: result
    if server == "redis":
        import redis.asyncio

        # A plain loop is faster without the pool of connections. Tasks need one connection each.
        options = {"max_connections": tasks} if tasks else {"single_connection_client": True}
        client = (redis.asyncio if tasks else redis).from_url(f"redis://{address}", **options)
        put, close = partial(client.lpush, "jobs"), client.aclose if tasks else client.close
    else:
        import ringway

        client = (ringway.aio if tasks else ringway).connect(address)
        put, close = run(client.declare("jobs")).put, client.close
    produce = partial(in_tasks, put, tasks) if tasks else partial(in_a_loop, put)
    measure(lambda seconds: run(produce(seconds)), seconds)
    run(close())


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]), float(sys.argv[4]))
