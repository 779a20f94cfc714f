"""Threads that share a client empty the queue, and print the number of each message."""

import sys
from concurrent.futures import ThreadPoolExecutor

import ringway

address, consumers, most = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
lines = []


def consume(queue):
    while messages := queue.take(most, wait=0.2):
        for message in messages:
            number = int(message.payload[:8])
            is_intact = message.payload == message.payload[:8] * (25 + number % 201)
            lines.append(f"{number}\n" if is_intact else f"{number} has changed\n")
            message.ack()


try:
    with ringway.connect(address) as client, ThreadPoolExecutor(consumers) as threads:
        list(threads.map(consume, [client.open("backlog")] * consumers))
finally:
    sys.stdout.writelines(lines)
