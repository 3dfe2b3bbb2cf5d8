"""The blocking client's thread: closing, collection, interrupts, forks and exit."""

import asyncio
import gc
import os
import subprocess
import sys
import threading
import unittest
from concurrent.futures import Future, ThreadPoolExecutor
from unittest import mock

import tetrarch
from support import Node, lines, reply

HANG_SECONDS = 60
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
threading.Thread(target=lambda: (threading.main_thread().join(), kv.put("k", 1))).start()
"""


class Blocking(unittest.TestCase):
    def setUp(self) -> None:
        self.node = Node([reply()], {"POST /v1/leases": reply({"id": "L", "ttl_ms": 600_000})})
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

    def run_program(self, program: str) -> None:
        command = [sys.executable, "-B", "-Wdefault", "-c", program, self.node.address]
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
        self.node.script = [lines(then="hang")]
        with self.client() as kv, mock.patch("concurrent.futures.Future.result", autospec=True) as result:
            result.side_effect = KeyboardInterrupt
            self.assertRaises(KeyboardInterrupt, kv.get, "k")
            self.assertTrue(result.call_args.args[0].cancelled())

    def test_interrupt_that_comes_too_late_leaves_no_lease(self) -> None:
        def interrupt(future: Future[object]) -> None:
            future.exception(HANG_SECONDS)
            raise KeyboardInterrupt

        with self.client() as kv, mock.patch.object(Future, "result", interrupt):
            self.assertRaises(KeyboardInterrupt, kv.lease, 600)
            self.assertEqual([request.line for request in self.node.requests], ["DELETE /v1/leases/L"])

    def test_resolves_names_after_the_main_thread_has_ended(self) -> None:
        self.run_program(OUTLIVE_MAIN)
        self.assertEqual(len(self.node.requests), 1)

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

    @unittest.skipUnless(hasattr(os, "fork"), "needs fork")
    def test_fork_spares_the_parent_and_exit_is_clean(self) -> None:
        self.run_program(FORK_AND_EXIT)
        self.assertEqual([request.line.split("/")[-1] for request in self.node.requests], ["child", "parent", "L", "L"])
