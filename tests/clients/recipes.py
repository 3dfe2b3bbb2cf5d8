"""Runs the recipes, and the code of the README and the client guides, with the installed packages.

    $(tests/clients/install.sh)/venv/bin/python tests/clients/recipes.py HOST:PORT [TEST...]

The cluster at that address must be new.
"""

import http.client
import http.server
import json
import os
import re
import runpy
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import datetime
from pathlib import Path
from queue import Queue
from threading import Thread
from typing import Any
from unittest import mock

import tetrarch

ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "docs/examples/python"
INSTALLED = Path(sys.prefix).parent
GIVE_UP_SECONDS = 90


def create_namespace(name: str, **settings: str) -> None:
    with closing(http.client.HTTPConnection(os.environ["TETRARCH_ENDPOINTS"], timeout=GIVE_UP_SECONDS)) as node:
        node.request("POST", "/v1/namespaces", json.dumps({"name": name, **settings}))
        response = node.getresponse()
        assert response.status == 201, response.read()


def output_of(*command: str | Path) -> list[str]:
    """Runs a command, which must succeed without a warning."""
    done = subprocess.run(command, cwd=INSTALLED / "node", capture_output=True, text=True, timeout=GIVE_UP_SECONDS)
    assert done.returncode == 0 and not done.stderr, done.stdout + done.stderr
    return done.stdout.splitlines()


def run(recipe: str, *arguments: str) -> list[str]:
    return output_of(sys.executable, EXAMPLES / f"{recipe}.py", *arguments)


def load(recipe: str) -> dict[str, Any]:
    return runpy.run_path(str(EXAMPLES / f"{recipe}.py"))


def code_of(page: str, language: str) -> list[str]:
    return re.findall(f"```{language}\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)


class AppliedWrites(http.server.BaseHTTPRequestHandler):
    """A node that takes every write, but has no result for it."""

    def do_PATCH(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        is_too_long = len(self.path) > 4096
        code, outcome = ("key_too_long", "not_applied") if is_too_long else ("unacknowledged", "applied")
        self.send_response(414 if is_too_long else 504)
        self.send_header("Content-Type", "application/problem+json")
        self.end_headers()
        self.wfile.write(json.dumps({"code": code, "outcome": outcome}).encode())

    def log_message(self, *_: object) -> None:
        pass


class Case(unittest.TestCase):
    """Gives each test its own namespace."""

    def setUp(self) -> None:
        os.environ["TETRARCH_NS"] = self.id().rpartition(".")[2].replace("_", "-")
        create_namespace(os.environ["TETRARCH_NS"])
        self.kv = tetrarch.Client(timeout=GIVE_UP_SECONDS)
        self.addCleanup(self.kv.close)
        self.lines: Queue[str] = Queue()

    def start(self, recipe: str, *arguments: str) -> None:
        """Starts a recipe that runs until the end of the test."""
        command = [sys.executable, str(EXAMPLES / f"{recipe}.py"), *arguments]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.addCleanup(process.kill)

        def collect() -> None:
            with process:
                for line in process.stdout or ():
                    self.lines.put(line.rstrip())

        Thread(target=collect).start()

    def next_line(self) -> str:
        """Waits for a line from any recipe that was started."""
        return self.lines.get(timeout=GIVE_UP_SECONDS)


class Pages(Case):
    """The code blocks of a guide form one program, whose comments say what it prints."""

    @classmethod
    def setUpClass(cls) -> None:
        create_namespace("carts", mode="eventual", type="set")
        create_namespace("notes", mode="eventual", type="mv")

    def assert_prints(self, code: str, *command: str | Path) -> None:
        expected = re.findall(" prints: (.*)", code)
        self.assertTrue(expected)
        self.assertEqual(output_of(*command), expected)

    def test_readme(self) -> None:
        [code] = code_of("README.md", "python")
        self.assertEqual(output_of(sys.executable, "-c", code), ["hello"])

    def test_python_guide(self) -> None:
        code = "".join(code_of("docs/guides/python-client.md", "python"))
        self.assert_prints(code, sys.executable, "-c", code)

    def test_javascript_quick_start(self) -> None:
        code = code_of("docs/guides/typescript-client.md", "ts")[0]
        self.assert_prints(code, "node", "--input-type=module", "--eval", code)

    def test_typescript_guide(self) -> None:
        code = "".join(code_of("docs/guides/typescript-client.md", "ts"))
        tools = INSTALLED / "typescript/node_modules"
        flags = "--strict --skipLibCheck --module nodenext --target es2022 --lib es2022 --types node".split()
        with tempfile.TemporaryDirectory(dir=INSTALLED / "node") as directory:
            source = Path(directory, "guide.ts")
            source.write_text(code)
            output_of(tools / ".bin/tsc", *flags, "--typeRoots", tools / "@types", source)
            self.assert_prints(code, "node", source.with_suffix(".js"))


class PythonServers(Case):
    """The `py` blocks of the Python guide are modules, which gunicorn imports before it forks."""

    DJANGO_PROJECT = """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
settings.configure(ROOT_URLCONF="visits", MIDDLEWARE=["visits.StoreErrors"], ALLOWED_HOSTS=["127.0.0.1"])
application = get_wsgi_application()
"""

    @contextmanager
    def serve(self, *arguments: str) -> Iterator[Callable[[str], tuple[int, object]]]:
        """Yields a function that posts a visit, and then stops the server."""
        def visit(name: str) -> tuple[int, object]:
            with closing(http.client.HTTPConnection(host, port, timeout=GIVE_UP_SECONDS)) as server:
                server.request("POST", f"/visits/{name}")
                response = server.getresponse()
                return response.status, json.loads(response.read())

        modules = [*code_of("docs/guides/python-client.md", "py"), self.DJANGO_PROJECT]
        with tempfile.TemporaryDirectory() as directory, socket.create_server(("127.0.0.1", 0)) as listener:
            host, port = listener.getsockname()
            for name, code in zip(("service", "visits", "project"), modules, strict=True):
                Path(directory, f"{name}.py").write_text(code)
            command = [sys.executable, "-m", "gunicorn", "--preload", "--no-control-socket", "--log-level=warning"]
            command += ["--limit-request-line=8000", f"--bind=fd://{listener.fileno()}", *arguments]
            with subprocess.Popen(command, cwd=directory, pass_fds=[listener.fileno()]) as gunicorn:
                listener.close()  # If gunicorn fails, so do the requests.
                try:
                    yield visit
                    self.assertEqual(visit("x" * 5000), (400, {"code": "key_too_long"}))
                finally:
                    gunicorn.terminate()

    def test_fastapi(self) -> None:
        self.kv.put("config/greeting", "hi")
        ticks = self.kv.watch(key="ticks")
        with self.serve("-k", "uvicorn.workers.UvicornWorker", "service:app") as visit:
            self.assertIsNotNone(ticks.next(GIVE_UP_SECONDS))
            deadline = time.monotonic() + GIVE_UP_SECONDS
            while (answer := visit("ada")) == (503, {"code": "not_loaded"}) and time.monotonic() < deadline:
                time.sleep(0.01)
            self.assertEqual(answer, (200, {"greeting": "hi", "visits": 1}))
        self.assertIsNone(self.kv.holder("clock"))

    def test_a_write_that_took_effect_is_no_503(self) -> None:
        node = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), AppliedWrites))
        Thread(target=node.serve_forever).start()
        self.addCleanup(node.shutdown)
        self.enterContext(mock.patch.dict(os.environ, TETRARCH_ENDPOINTS=f"127.0.0.1:{node.server_port}"))
        with self.serve("project") as visit:
            self.assertEqual(visit("ada"), (202, {"applied": True}))

    def test_django_under_gevent(self) -> None:
        with self.serve("-k", "gevent", "project") as visit, ThreadPoolExecutor(8) as threads:
            self.assertCountEqual(threads.map(visit, ["ada"] * 8), [(200, {"visits": n + 1}) for n in range(8)])


class Recipes(Case):
    def test_configuration_changes_and_rolls_back_as_a_whole(self) -> None:
        good, bad = {"host": "db1", "pool": "10"}, {"debug": "on", "host": "db2", "pool": "0"}
        self.start("configuration", "follow")
        self.assertEqual(self.next_line(), "{}")
        run("configuration", "set", "host=db1", "pool=10")
        self.assertEqual(self.next_line(), str(good))
        before = datetime.now().astimezone().isoformat()
        run("configuration", "set", "debug=on", "host=db2", "pool=0")
        self.assertEqual(self.next_line(), str(bad))
        self.assertEqual(len(run("configuration", "rollback", before)), 3)
        self.assertEqual(self.next_line(), str(good))

    def test_a_session_slides_and_stays_ended(self) -> None:
        self.assertEqual(run("sessions"), ["ada", "None"])
        self.assertEqual(self.kv.count(), 0)
        recipe = load("sessions")
        session = recipe["log_in"](self.kv, "ada")
        key = f"sessions/{session}"
        self.assertTrue(600 < (self.kv.ttl(key) or 0) <= 1800)
        self.kv.patch(key, merge={}, ttl=600)
        self.assertEqual(recipe["user_of"](self.kv, session), "ada")
        self.assertTrue(600 < (self.kv.ttl(key) or 0) <= 1800)

    def test_the_rate_limit_is_exact_and_its_window_fixed(self) -> None:
        allow = load("rate_limiter")["allow"]
        with ThreadPoolExecutor(8) as threads:
            self.assertEqual(sum(threads.map(lambda _: allow(self.kv, "ada", 5, 600), range(16))), 5)
        self.assertEqual(run("rate_limiter", "ada"), ["rejected"])
        self.assertTrue(60 < (self.kv.ttl("rate/ada") or 0) <= 600)

    def test_workers_share_jobs_and_take_over_a_failed_one(self) -> None:
        recipe, jobs = load("job_queue"), [f"job {number}" for number in range(20)]
        run("job_queue", "submit", "abandoned")

        def hold_then_fail(_text: str) -> None:
            for job in jobs:
                recipe["submit"](self.kv, job)
            self.start("job_queue", "work")
            self.start("job_queue", "work")
            self.assertCountEqual([self.next_line() for _ in jobs], jobs)
            raise InterruptedError

        self.assertRaises(InterruptedError, recipe["work"], self.kv, hold_then_fail)
        self.assertEqual(self.next_line(), "abandoned")
        with self.kv.mirror() as queue:
            while left := queue.snapshot():
                self.assertTrue(queue.wait(left, GIVE_UP_SECONDS), left)

    def test_a_leader_follows_another_and_obeys_the_fence(self) -> None:
        with self.kv.lock("{jobs}leader", owner="first") as first:
            self.start("election", "elect", "second")
        token = int(self.next_line().removeprefix("leading with token "))
        self.assertGreater(token, first.token)
        self.assertEqual(self.next_line(), f"job 1 with token {token}")
        fenced = self.kv.txn(then=[tetrarch.op.get("{jobs}count"), tetrarch.op.add("{jobs}token")])
        count = fenced.results[0].entry
        assert count
        for number in range(2, int(count.number) + 1):
            self.assertEqual(self.next_line(), f"job {number} with token {token}")
        self.assertRegex(self.next_line(), "^leading with token")

    def test_the_registry_lists_an_instance(self) -> None:
        self.start("registry", "register", "web", "a:80")
        self.assertRegex(self.next_line(), "^registered")
        self.assertEqual(load("registry")["lookup"](self.kv, "web"), {"a:80"})

    def test_a_transfer_moves_money_once(self) -> None:
        transfer = load("transfer")["transfer"]
        self.kv.put("accounts/a", 100)
        self.kv.put("accounts/b", 0)
        self.assertEqual([transfer(self.kv, id, "a", "b", 90) for id in "1212"], ["done", "refused"] * 2)
        self.assertEqual([entry.number for entry in self.kv.scan("accounts/")], [10, 90])


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    for variable in [name for name in os.environ if name.startswith("TETRARCH_")]:
        del os.environ[variable]
    os.environ["TETRARCH_ENDPOINTS"] = sys.argv.pop(1)
    unittest.main()
