"""A program with the Python client of commit 58dde72; its argument is the server's address."""

import asyncio
import sys
from datetime import datetime, timedelta, timezone

import ringway

ADDRESS = sys.argv[1]


def work(client: ringway.Client) -> None:
    orders = client.declare("orders", lease=30, deliveries_max=3, dedup=600)
    orders.put(b"coffee")
    orders.put("tea", key="customer-3", priority=2, headers={"table": "7"})
    orders.put_many([b"milk", b"sugar"])
    seen = [message.ack() or message.payload for message in orders.consume(idle=0.3)]
    assert seen == [b"tea", b"coffee", b"milk", b"sugar"], seen

    orders.put_many([b"1", b"2", b"3"])
    first, second, third = orders.take(10, wait=5)
    first.ack()
    second.nack(delay=0.1)
    third.reject()
    dead = client.open("orders.dead")
    assert dead.stat()["ready"] == 1
    dead.move()
    assert sorted(it.ack() or it.payload for it in orders.consume(idle=1)) == [b"2", b"3"]

    orders.put("later", at=datetime.now(timezone.utc) + timedelta(hours=1))
    (scheduled,) = orders.browse("scheduled")
    orders.remove([scheduled.sequence])

    audit = orders.group("audit", start="latest")
    mails = client.declare("mails")
    mails.bind("orders.*.paid")
    assert client.publish("orders.eu.paid", b"4711").stored == 1
    for message in mails.take():
        message.transfer(orders, b"mail sent")
    assert [message.payload for message in audit.take(10)] == [b"mail sent"]

    small = client.declare("small", messages_max=1)
    small.put(b"fits")
    try:
        small.put(b"one too many", timeout=5)
    except ringway.QueueFull as error:
        assert error.fate is ringway.Fate.REFUSED
    else:
        raise AssertionError("the queue is full")
    pushes = small.subscribe(credit=100)
    for message in pushes.next(5):
        message.ack()
    pushes.close()


async def work_with_asyncio() -> None:
    async with ringway.aio.connect(ADDRESS) as client:
        jobs = await client.declare("jobs")
        await asyncio.gather(*(jobs.put(str(number)) for number in range(100)))
        seen = set()
        async for message in jobs.consume(prefetch=20, idle=0.3):
            async with message:
                seen.add(int(message.payload))
        assert seen == set(range(100)), seen


with ringway.connect(ADDRESS, timeout=20) as shared:
    work(shared)
asyncio.run(work_with_asyncio())
print("done")
