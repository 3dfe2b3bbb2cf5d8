"""The blocking client's thread: closing, collection, interrupts, re-entry, forks, gevent and exit."""

import asyncio
import gc
import os
import pickle
import subprocess
import sys
import threading
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from queue import Queue
from unittest import mock

import tetrarch
from support import Node, lines, problem, reply
from tetrarch._native import Latch

HANG_SECONDS = 60
ACQUIRE = "POST /v1/ns/default/locks/x"
FORK_AND_EXIT = """
import os, sys, tetrarch, warnings
warnings.filterwarnings("ignore", ".*fork", DeprecationWarning)
kv = tetrarch.Client(sys.argv[1], timeout=600, endpoints_only=True)
with kv.lease(600) as lease:
    if os.fork() == 0:
        assert not lease.alive and lease.wait_lost()
        kv.put("child", 1)
        sys.exit()
    assert os.wait()[1] == 0 and lease.alive
    kv.put("parent", 1)
kv.lease(600)
"""
OUTLIVE_MAIN = """
import sys, tetrarch, threading
kv = tetrarch.Client(sys.argv[1].replace("127.0.0.1", "localhost"), timeout=600, endpoints_only=True)
def work():
    threading.main_thread().join()
    try:
        kv.put("k", 1)
    except RuntimeError as error:
        assert sys.version_info[:2] == (3, 12) and sys.argv[2] == "unused" and "before the main thread" in str(error)
if sys.argv[2] == "used":
    kv.get("k")
threading.Thread(target=work).start()
"""
NEVER_CLOSED = """
import asyncio, gc, sys, tetrarch, warnings
warnings.simplefilter("ignore", ResourceWarning)
def client():
    return tetrarch.asyncio.Client(sys.argv[1], timeout=600, endpoints_only=True)
kept, closed_later = client(), client()
for call in client().get("k"), kept.get("k"), closed_later.get("k"):
    asyncio.run(call)
asyncio.run(closed_later.close())
gc.collect()
"""
EARLIER_EXIT_HANDLER = """
import atexit, sys
atexit.register(lambda: kv.put(f"alive-{lease.alive}", 1))
import tetrarch
kv = tetrarch.Client(sys.argv[1], timeout=600, endpoints_only=True)
lease = kv.lease(600)
"""
ASYNCIO_BEFORE_FORK = """
import asyncio, os, sys, tetrarch
kv, loop = tetrarch.asyncio.Client(sys.argv[1], timeout=600, endpoints_only=True), None
async def use():
    assert (await kv.lease(600)).alive
if os.fork():
    sys.exit(os.wait()[1] and 1)
with asyncio.Runner() as runner:
    runner.run(use())
    if os.fork() == 0:
        try:
            runner.run(kv.put("shared socket", 1))
        except RuntimeError as error:
            os._exit("after the fork" not in str(error))
        os._exit(1)
    assert os.wait()[1] == 0
    runner.run(kv.close())
"""
FINALIZER_IN_THE_CLIENTS_THREAD = """
import gc, sys, tetrarch, threading
kv = tetrarch.Client(sys.argv[1], timeout=600, endpoints_only=True)
lease, errors, done = kv.lease(600), [], threading.Event()
def finalize(*_):
    if threading.current_thread().name == "tetrarch" and not done.is_set():
        for call in lambda: kv.get("k"), lease.wait_lost:
            try:
                call()
            except RuntimeError as error:
                errors.append(error)
        with kv, lease:
            done.set()
gc.callbacks.append(finalize)
gc.set_threshold(1)
lease.wait_lost()
assert len(errors) == 2 and done.wait()
"""
HANDLERS_THAT_CALL_THE_CLIENT = """
import logging, signal, sys, tetrarch, threading
kv, warned = tetrarch.Client(sys.argv[1], timeout=600, endpoints_only=True), threading.Event()
class Handler(logging.Handler):
    def emit(self, record):
        kv.put("log", record.getMessage())
        if record.name == "tetrarch":
            warned.set()
logging.basicConfig(level="DEBUG", handlers=[Handler()])
logging.info("the first call")
kv.lock("x").release()
warned.wait()
mirror = kv.mirror()
signal.signal(signal.SIGUSR1, lambda *_: (mirror.get("k"), mirror.snapshot(), kv.get("k")))
sys.setprofile(lambda *_: signal.raise_signal(signal.SIGUSR1))
mirror.get("k"), mirror.snapshot(), kv.ttl("k")
sys.setprofile(None)
"""
GEVENT = """
import sys
if sys.argv[2] == "preload":
    import tetrarch
from gevent import monkey
monkey.patch_all(ssl=False)
import asyncio, gevent, gevent.event, os, tetrarch
def use():
    with tetrarch.Client(sys.argv[1].replace("127.0.0.1", "localhost"), timeout=600, endpoints_only=True) as kv:
        lease, led = kv.lease(600), gevent.event.AsyncResult()
        waiting = gevent.spawn(lease.wait_lost)
        gevent.joinall([gevent.spawn(kv.put, "k", 1) for _ in range(10)], raise_error=True)
        assert asyncio._get_running_loop() is None and not waiting.dead
        with gevent.Timeout(0.01, False):
            lease.wait_lost()
        with kv.campaign("x", lambda lock: (led.set(gevent.get_hub()), lock.wait_lost())):
            assert led.get() is gevent.get_hub()
    assert waiting.get()
    return len(os.listdir("/dev/fd"))
files = use()
use()
while len(os.listdir("/dev/fd")) > files:
    gevent.sleep(0.01)
"""
GEVENT_TIMEOUTS_IN_LEAD = """
from gevent import monkey
monkey.patch_all(ssl=False)
import gevent, gevent.event, logging, sys, tetrarch
logging.disable()
gevent.get_hub().exception_stream = None
def expire():
    with gevent.Timeout(0.01):
        gevent.sleep(600)
def leave_running():
    gevent.Timeout(0.01).start()
last = gevent.event.Event()
steps = [last.set, leave_running, expire]
with tetrarch.Client(sys.argv[1], timeout=600, endpoints_only=True) as kv:
    election = kv.campaign("x", lambda lock: steps.pop()())
    while not last.is_set():
        assert not election.wait(0.01)
"""


class Blocking(unittest.TestCase):
    def setUp(self) -> None:
        self.node = Node([reply()], {
            "POST /v1/leases": reply({"id": "L", "ttl_ms": 600_000}), ACQUIRE: reply({"token": 7}),
            "GET /v1/ns/default/watch?initial=1&units=1": lines({"type": "synced", "cursor": "c"}, then="hang"),
        })
        self.loop = asyncio.new_event_loop()
        self.loop.run_until_complete(self.node.start())
        self.server = threading.Thread(target=self.loop.run_forever)
        self.server.start()
        others = {name: value for name, value in os.environ.items() if not name.startswith("TETRARCH_")}
        environment = mock.patch.dict("os.environ", others, clear=True)
        environment.start()
        self.addCleanup(environment.stop)

    def tearDown(self) -> None:
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.server.join()
        self.node.server.close()
        for task in asyncio.all_tasks(self.loop):
            self.loop.run_until_complete(asyncio.wait_for(task, HANG_SECONDS))
        self.loop.run_until_complete(asyncio.sleep(0))
        self.loop.close()
        # asyncio logs the unfinished tasks that it collects, which would fail whichever test runs then.
        del self.loop, self.node
        gc.collect()

    def client(self) -> tetrarch.Client:
        return tetrarch.Client(self.node.address, timeout=HANG_SECONDS, endpoints_only=True)

    def wait_until(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + HANG_SECONDS
        while not condition():
            self.assertLess(time.monotonic(), deadline, "the test hangs")
            time.sleep(0.001)

    def run_program(self, program: str, *arguments: str) -> None:
        command = [sys.executable, "-B", "-Wdefault", "-c", program, self.node.address, *arguments]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=HANG_SECONDS)
        self.assertEqual((ended.returncode, ended.stderr), (0, ""))

    def test_has_every_public_name_of_the_asyncio_client(self) -> None:
        for kind in tetrarch.asyncio.__all__:
            for name in dir(getattr(tetrarch.asyncio, kind)):
                self.assertTrue(name.startswith("_") or getattr(getattr(tetrarch, kind), name).__doc__, name)

    def test_application_code_runs_in_the_callers_thread(self) -> None:
        with self.client() as kv:
            self.assertEqual(kv.transact([], lambda _: threading.get_ident()), threading.get_ident())
            self.assertRaises(TypeError, kv.transact, [], lambda _: asyncio.sleep(0))

    def test_close_wakes_other_threads(self) -> None:
        self.node.fixed["GET /v1/ns/default/watch?since=0"] = lines(then="hang")
        with ThreadPoolExecutor() as threads, self.client() as kv:
            watch = kv.watch(since="0")
            events, lost = threads.submit(lambda: list(watch)), threads.submit(kv.lease(600).wait_lost)
            kv.get("k")
        self.assertEqual((events.result(), lost.result()), ([], True))
        self.assertRaisesRegex(tetrarch.TetrarchError, "closed", kv.get, "k")

    def test_interrupt_cancels_the_coroutine(self) -> None:
        def interrupt(_: Latch) -> None:
            self.wait_until(lambda: self.node.requests)
            raise KeyboardInterrupt

        self.node.script = [lines(then="hang")]
        with self.client() as kv, mock.patch.object(Latch, "wait", interrupt):
            self.assertRaises(KeyboardInterrupt, kv.get, "k")
            self.wait_until(lambda: not self.node.connections)
            self.assertEqual(len(self.node.requests), 1)

    def test_interrupt_that_comes_too_late_leaves_no_lease(self) -> None:
        def interrupt(latch: Latch, wait: Callable[[Latch], None] = Latch.wait) -> None:
            wait(latch)
            raise KeyboardInterrupt

        with self.client() as kv, mock.patch.object(Latch, "wait", interrupt):
            self.assertRaises(KeyboardInterrupt, kv.lease, 600)
            self.assertEqual([request.line for request in self.node.requests], ["DELETE /v1/leases/L"])

    def test_watch_and_mirror_wait_with_a_timeout(self) -> None:
        self.node.script = [lines(then="hang")]
        with self.client() as kv:
            watch = kv.watch(since="0")
            self.assertEqual((watch.next(0.01), watch.is_stale, watch.error), (None, False, None))
            self.assertFalse(kv.mirror("silent", wait=False).wait_loaded(0.01))
            self.assertEqual(next(iter(kv.mirror(wait=False))), {})

    def test_lead_has_its_own_thread_and_ends_before_the_release(self) -> None:
        threads: Queue[threading.Thread] = Queue()

        def lead(lock: tetrarch.Lock) -> None:
            threads.put(threading.current_thread())
            lock.wait_lost()
            kv.put("last", 1)

        for closes_client in False, True:
            with self.client() as kv:
                election = kv.campaign("x", lead)
                self.assertNotEqual(threads.get(timeout=HANG_SECONDS), threading.current_thread())
                self.assertTrue(election.is_leader)
                (kv if closes_client else election).close()
                self.assertEqual([request.line.split()[0] for request in self.node.requests], ["PUT", *["DELETE"] * 2])
                self.assertEqual((election.is_leader, election.wait()), (False, True))
                self.node.requests.clear()

    def test_lead_runs_again_after_an_error_and_may_close_the_client(self) -> None:
        steps: list[Callable[[], object]] = [lambda: kv.close(), lambda: 1 / 0]
        with self.client() as kv, self.assertLogs("tetrarch") as logs:
            kv.campaign("x", lambda _: steps.pop()()).wait()
        self.assertEqual((steps, ["ZeroDivisionError" in line for line in logs.output]), ([], [True]))

    def test_lead_runs_again_after_system_exit(self) -> None:
        steps: list[Callable[[], object]] = [lambda: kv.close(), sys.exit]
        with self.client() as kv, self.assertLogs("tetrarch") as logs:
            kv.campaign("x", lambda _: steps.pop()()).wait()
        self.assertEqual((steps, ["SystemExit" in line for line in logs.output]), ([], [True]))

    def test_no_gevent_timeout_of_lead_ends_the_election(self) -> None:
        self.run_program(GEVENT_TIMEOUTS_IN_LEAD)

    def test_second_client_is_refused_under_eventlet(self) -> None:
        patcher = mock.Mock(is_monkey_patched=lambda module: module == "thread")
        with self.client() as first, self.client() as second:
            with suppress(tetrarch.TetrarchError):
                first.get("k")  # The first call starts the event loop.
            with mock.patch.dict("sys.modules", {"eventlet.patcher": patcher}):
                self.assertRaisesRegex(RuntimeError, "eventlet", second.get, "k")

    def test_lead_that_does_not_stop_holds_up_neither_close_nor_wait(self) -> None:
        done = threading.Event()
        self.addCleanup(done.set)
        with mock.patch("tetrarch._limits.LEAD_STOP_MAX", 0.01), self.client() as kv:
            election, ended = kv.campaign("x", lambda _: done.wait()), Queue[bool]()
            threading.Thread(target=lambda: ended.put(election.wait()), daemon=True).start()
            self.wait_until(lambda: election.is_leader and election._campaign.ended._timeouts)
            threading.Thread(target=kv.close, daemon=True).start()
            self.assertTrue(ended.get(timeout=HANG_SECONDS))

    def test_finalizer_in_the_clients_thread_closes_but_cannot_wait(self) -> None:
        self.run_program(FINALIZER_IN_THE_CLIENTS_THREAD)
        self.assertEqual([request.line for request in self.node.requests], ["DELETE /v1/leases/L"])

    def test_logging_and_signal_handlers_may_call_the_client(self) -> None:
        del self.node.fixed[ACQUIRE]
        self.node.fixed["PUT /v1/ns/default/keys/log"] = reply()
        self.node.script = [problem(409, "lock_queue_full"), reply({"token": 7})]
        self.run_program(HANDLERS_THAT_CALL_THE_CLIENT)

    def test_exit_handler_from_before_the_import_finds_the_client_open(self) -> None:
        self.run_program(EARLIER_EXIT_HANDLER)
        self.assertEqual([request.line.split("/")[-1] for request in self.node.requests], ["alive-True", "L"])

    def test_asyncio_client_belongs_to_the_process_that_first_uses_it(self) -> None:
        self.run_program(ASYNCIO_BEFORE_FORK)

    def test_greenlets_run_while_one_waits(self) -> None:
        for order in "preload", "patch first":
            self.run_program(GEVENT, order)

    def test_resolves_names_after_the_main_thread_has_ended(self) -> None:
        self.node.script = [reply(Connection="close")]
        self.run_program(OUTLIVE_MAIN, "used")
        self.assertEqual(len(self.node.requests), 2)
        self.run_program(OUTLIVE_MAIN, "unused")

    def test_asyncio_client_that_outlives_its_loop_logs_nothing(self) -> None:
        self.run_program(NEVER_CLOSED)

    def test_thread_lives_as_long_as_a_handle(self) -> None:
        before = set(threading.enumerate())
        lease = self.client().lease(600)
        (thread,) = set(threading.enumerate()) - before
        gc.collect()
        self.assertFalse(lease.wait_lost(0))
        del lease
        gc.collect()
        thread.join(HANG_SECONDS)
        self.assertEqual([request.line for request in self.node.requests], ["DELETE /v1/leases/L"])

    def test_used_client_can_be_pickled_for_another_process(self) -> None:
        with self.client() as client:
            client.put("parent", "v")
            pickled = pickle.dumps(client.namespace("other").session())
        with pickle.loads(pickled) as unpickled:
            unpickled.put("child", "v")
        self.assertEqual(self.node.requests[-1].line, "PUT /v1/ns/other/keys/child")

    def test_fork_spares_the_parent_and_exit_is_clean(self) -> None:
        self.run_program(FORK_AND_EXIT)
        self.assertEqual([request.line.split("/")[-1] for request in self.node.requests], ["child", "parent", "L", "L"])
