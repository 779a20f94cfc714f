"""The blocking client in the ways that web servers run programs: forks, greenlets and gunicorn."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from textwrap import dedent
from urllib.request import ProxyHandler, build_opener

import pytest
from server import PROGRAM, serving, until

import ringway

PATCHES = {
    "threads": "import ringway.blocking",
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "gevent after the import": (
        "import ringway.blocking, ringway.network.tls, gevent.monkey; gevent.monkey.patch_all()"
    ),
    "gevent with real threads": "from gevent import monkey; monkey.patch_all(thread=False)",
}
each_way = pytest.mark.parametrize("way", PATCHES)
HEAD = """
import os, sys, threading, time, ringway
client = ringway.connect()
queue = client.declare(sys.argv[1], dedup=600, lease=600)

def in_child(work):
    if (child := os.fork()) == 0:
        work()
        sys.exit(0)
    return lambda: os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
"""


def run(way: str, address: str, name: str, program: str, **variables: str) -> str:
    """The output of a program that has a client and a queue."""
    return run_plain(address, name, PATCHES[way] + HEAD + dedent(program), **variables)


def run_plain(address: str, name: str, program: str, **variables: str) -> str:
    """The output of a program, which must end well and print no traceback."""
    ended = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", program, name],
        env=os.environ | {"RINGWAY_ADDRESS": address} | variables,
        capture_output=True,
        text=True,
        timeout=50,
    )
    assert (ended.returncode, ended.stderr) == (0, "")
    return ended.stdout.strip()


def stored(address: str, name: str) -> list[bytes]:
    with ringway.connect(address) as client:
        return sorted(message.payload for message in client.open(name).browse())


def test_the_blocking_client_does_not_import_asyncio(address: str, name: str) -> None:
    program = """
    ringway.Tasks(queue.name).task(os.getpid).put()
    print(len(queue.take()), "asyncio" in sys.modules)
    """
    assert run("threads", address, name, program) == "1 False"


@each_way
def test_callers_share_two_clients_and_can_start_a_loop(way: str, address: str, name: str) -> None:
    program = """
    import asyncio
    other = ringway.connect("localhost:" + os.environ["RINGWAY_ADDRESS"].split(":")[1])
    def answer():
        for message in other.open(queue.name).consume():
            message.reply(message.payload.upper())
    threading.Thread(target=answer, daemon=True).start()
    answers = []
    ask = lambda word: answers.append(queue.request(word).decode())
    callers = [threading.Thread(target=ask, args=[word]) for word in "abc"]
    [it.start() for it in callers], [it.join() for it in callers]
    print(*sorted(answers), asyncio.run(asyncio.sleep(0, "no loop ran here")), flush=True)
    os._exit(0)
    """
    assert run(way, address, name, program) == "A B C no loop ran here"


@each_way
def test_both_sides_of_a_fork_use_one_client(way: str, address: str, name: str) -> None:
    """The queue drops repeats by the producer's id, so each process needs its own."""
    program = """
    def put(process):
        for number in range(50):
            assert not queue.put(f"{process} {number}").duplicate
    put(0)
    first = in_child(lambda: (put(1), sys.exit(in_child(lambda: put(2))())))
    second = in_child(lambda: (put(3), client.close()))
    put(4)
    print(first(), second(), client.carrier.engine.losses)
    put(5)
    """
    assert run(way, address, name, program) == "0 0 0"
    wanted = [b"%d %d" % (process, number) for process in range(6) for number in range(50)]
    assert stored(address, name) == sorted(wanted)


@each_way
def test_a_child_leaves_the_messages_of_its_parent_alone(way: str, address: str, name: str) -> None:
    program = """
    queue.put_many(["1", "2", "3"])
    def settle():
        try:
            message.ack()
        except ringway.ClientClosed as error:
            sys.exit(0 if "fork" in str(error) else 1)
        sys.exit(2)
    with queue.subscribe(credit=1) as pushed:
        held = next(pushed)
        for message in queue.consume(prefetch=2, idle=30):
            if (child := os.fork()) == 0:
                settle()
            print(os.waitpid(child, 0)[1], queue.stat()["leased"])
            message.ack()
            break
        held.ack()
    """
    assert run(way, address, name, program) == "0 3"


@each_way
def test_a_child_does_not_keep_the_connection_of_a_dead_parent(
    way: str, address: str, name: str
) -> None:
    program = """
    queue.put("held")
    pushed = queue.subscribe(credit=1)
    held = next(pushed)
    def take():
        print(*(message.payload.decode() for message in queue.take(wait=20)))
    in_child(take)
    os._exit(0)
    """
    assert run(way, address, name, program) == "held"


LIBRARIES = {
    "gevent": """
import gevent.monkey
gevent.monkey.patch_all()
in_pool = lambda work, *arguments: gevent.get_hub().threadpool.apply(work, arguments)
spawn = lambda work: gevent.spawn(work).get
""",
    "eventlet": """
import eventlet
eventlet.monkey_patch()
from eventlet.tpool import execute as in_pool
spawn = lambda work: eventlet.spawn(work).wait
""",
}
NEW_CLIENT = """
import os, sys, time, ringway
client = ringway.connect("localhost:" + os.environ["RINGWAY_ADDRESS"].split(":")[1], idle=0.05)
"""
FIRST_USE = "queue = client.declare(sys.argv[1])\n"
ALL_CALLERS = """
waiting = spawn(lambda: queue.take(wait=40))
time.sleep(0.01)
in_pool(queue.put, "wakes")  # The take must not have stopped the other greenlets.
waiting()[0].ack()
for _ in range(2):
    while client.state is not ringway.State.IDLE:  # The next connection needs a lookup.
        time.sleep(0.01)
    puts = [lambda: queue.put("x"), lambda: in_pool(queue.put, "x")] * 5
    for join in [spawn(put) for put in puts]:
        join()
print(queue.stat()["ready"])
"""


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize("first", ["in a greenlet", "in a real thread", "before the patch"])
def test_greenlets_and_real_threads_share_a_client(
    library: str, first: str, address: str, name: str
) -> None:
    patch, in_pool = LIBRARIES[library], "queue = in_pool(client.declare, sys.argv[1])\n"
    program = {
        "in a greenlet": patch + NEW_CLIENT + FIRST_USE + ALL_CALLERS + "in_pool(client.close)",
        "in a real thread": patch + NEW_CLIENT + in_pool + ALL_CALLERS,
        "before the patch": NEW_CLIENT + FIRST_USE + patch + ALL_CALLERS,
    }[first]
    assert run_plain(address, name, program) == "20"


ENDING = """
import atexit, sys, threading, time, ringway.blocking
def refuse(_):
    raise RuntimeError("can't create new thread at interpreter shutdown")
def finish():
    if sys.version_info[:2] != (3, 12):  # This is the behaviour of that version.
        threading.Thread.start = refuse
    for number in range(20):
        mail.put(number)
    [message] = mail.app.queue.take()
    message.ack()
def after_main():
    threading.main_thread().join()
    finish()
mail = ringway.Tasks(sys.argv[1]).task(name="mail")(lambda number: None)
"""


@pytest.mark.parametrize(
    ("program", "left"),
    [
        ("atexit.register(finish)", 19),
        ("atexit.register(finish); mail.put(0)", 20),
        ("for _ in range(3): threading.Thread(target=after_main).start()", 57),
    ],
)
def test_puts_after_the_end_of_the_main_thread(
    program: str, left: int, address: str, name: str
) -> None:
    run_plain(address, name, ENDING + program)
    assert len(stored(address, name)) == left


def test_a_timeout_of_gevent_ends_one_call(address: str, name: str) -> None:
    program = """
    import gevent
    with gevent.Timeout(0.2, False):
        queue.take(wait=20)
    waiting = gevent.spawn(queue.take, wait=20)
    gevent.sleep(0.1)
    waiting.kill()
    queue.put("x")
    print([(message.payload, message.deliveries) for message in queue.take(wait=20)])
    """
    assert run("gevent", address, name, program) == "[(b'x', 1)]"


@pytest.mark.parametrize("way", ["threads", "gevent", "gevent after the import"])
def test_long_payloads_pass_through_tls(way: str, tmp_path: Path, name: str) -> None:
    subprocess.run([PROGRAM, "cert", "dev", tmp_path], check=True, stdout=subprocess.DEVNULL)
    flags = "--cert", str(tmp_path / "server.pem"), "--key", str(tmp_path / "server-key.pem")
    program = """
    payload = os.urandom(3_000_000)
    queue.put(payload)
    print(in_child(lambda: sys.exit(queue.take(wait=20)[0].read() != payload))())
    """
    with serving(tmp_path, *flags) as address:
        trusted = str(tmp_path / "ca.pem")
        assert run(way, f"ringways://{address}", name, program, RINGWAY_CA=trusted) == "0"


APPLICATION = """
import os, ringway
queue = ringway.connect().declare(os.environ["QUEUE"], dedup=600)

def application(request, respond):
    queue.put(request["PATH_INFO"][1:])
    respond("200 OK", [("Content-Length", "0")])
    return []
"""


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening


@pytest.mark.parametrize("flags", ["sync --preload", "gthread --threads 4", "gevent --preload"])
def test_the_workers_of_gunicorn_put(
    flags: str, listener: socket.socket, address: str, name: str, tmp_path: Path
) -> None:
    (tmp_path / "site_of_test.py").write_text(APPLICATION)
    command = [sys.executable, "-m", "gunicorn", "-w", "2", "-b", f"fd://{listener.fileno()}"]
    with (tmp_path / "log").open("w") as log:
        server = subprocess.Popen(
            [*command, "-k", *flags.split(), "--graceful-timeout", "5", "site_of_test"],
            cwd=tmp_path,
            env=os.environ | {"RINGWAY_ADDRESS": address, "QUEUE": name, "HOME": str(tmp_path)},
            pass_fds=[listener.fileno()],
            stderr=log,
        )

    def get(number: int) -> None:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/{number}"
        build_opener(ProxyHandler({})).open(url, timeout=50).close()

    try:
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(get, range(100)))
    finally:
        server.terminate()
        until(lambda: server.poll() is not None)
    assert stored(address, name) == sorted(b"%d" % number for number in range(100))
    assert "ringway/" not in (tmp_path / "log").read_text()


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_gevent_needs_no_resolver_at_the_end(host: str, address: str, name: str) -> None:
    program = """
    import atexit, gevent, sys, ringway
    def refuse(*_):  # This is the behaviour of Python 3.12.
        raise RuntimeError("can't create new thread at interpreter shutdown")
    gevent.get_hub().resolver.getaddrinfo = refuse
    atexit.register(lambda: ringway.connect().declare(sys.argv[1]).put("last"))
    """
    run_plain(address.replace("127.0.0.1", host), name, f"{PATCHES['gevent']}{dedent(program)}")
    assert stored(address, name) == [b"last"]


def test_an_unexpected_error_of_a_lookup_reaches_the_caller(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: dict[str, int]()["no resolver"])
    with (
        ringway.connect("localhost:1") as client,
        pytest.raises(ringway.ConnectFailed, match="no resolver"),
    ):
        client.ping()


@each_way
def test_a_call_within_a_watcher_raises_and_the_client_continues(
    way: str, address: str, name: str
) -> None:
    program = """
        def watcher(state):
            try:
                queue.stat()
            except ringway.RingwayError as error:
                print(state.value, "in another thread" in str(error))

        client.watch(watcher)
        client.close()
    """
    assert run(way, address, name, program) == "draining True\nclosed True"


@pytest.mark.parametrize("number", ["SIGTERM", "SIGINT"])
def test_the_handler_of_a_host_gets_its_signal_after_the_drain(
    number: str, address: str, name: str
) -> None:
    program = f"""
        import signal
        signal.signal(signal.{number}, lambda *_: print("host"))

        def handle(job):
            os.kill(os.getpid(), signal.{number})
            time.sleep(0.1)
            print("job")

        queue.put("job")
        queue.work(handle)
    """
    assert run("threads", address, name, program) == "job\nhost"


@pytest.mark.skipif(sys.version_info[:2] == (3, 12), reason="it may start no threads then")
@pytest.mark.parametrize("kind", ["def", "async def"])
def test_a_pool_begins_after_the_end_of_the_main_thread(kind: str, address: str, name: str) -> None:
    program = f"""
        stop = threading.Event()

        {kind} handle(job):
            print("job")
            stop.set()

        def work():
            threading.main_thread().join()
            queue.work(handle, stop=stop)

        queue.put("job")
        threading.Thread(target=work).start()
    """
    assert run("threads", address, name, program) == "job"


def test_a_program_that_outlasts_the_signal_of_its_pool_gets_a_warning(
    address: str, name: str
) -> None:
    program = """
        import logging, signal, ringway.blocking.working
        ringway.blocking.working.EXIT_SECONDS, warned = 0, threading.Event()
        logging.getLogger("ringway").addFilter(lambda it: print(it.getMessage()) or warned.set())
        queue.put("job")
        queue.work(lambda _: os.kill(os.getpid(), signal.SIGTERM))
        warned.wait()
    """
    assert "the program still runs" in run("threads", address, name, program)


@pytest.mark.parametrize("has_thread", [False, True])
def test_a_child_of_multiprocessing_sends_its_last_acknowledgement(
    has_thread: bool, address: str, name: str
) -> None:
    program = f"""
        import multiprocessing

        def consume():
            for message in (loop := queue.consume()):
                message.ack()
                loop.stop()

        def outlast():
            threading.main_thread().join()
            for message in queue.take(wait=50):
                message.ack()

        def in_thread():
            queue.stat()
            threading.Thread(target=outlast).start()

        for _ in range(5):
            queue.put("job")
            target = in_thread if {has_thread} else consume
            (child := multiprocessing.get_context("fork").Process(target=target)).start()
            child.join()
        print(queue.stat()["messages"])
    """
    assert run("threads", address, name, program) == "0"
