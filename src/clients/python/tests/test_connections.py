"""The pool: dead connections, slow setups, name lookups, certificate files, and the framing of responses."""

import asyncio
import gc
import gzip
import itertools
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import uvloop

from support import DROP, HANG, Case, Node, Response, lines, problem, reply, simulated
from tetrarch.asyncio import Client

OK = b"HTTP/1.1 200 OK\r\nRequest-Id: 1\r\n"
LATE_PATCH = """
import sys, tetrarch
def client(ca):
    files = {"ca_file": f"{sys.argv[2]}/{ca}", "cert_file": f"{sys.argv[2]}/a.pem", "key_file": f"{sys.argv[2]}/a.key"}
    return tetrarch.Client(f"127.0.0.1:{sys.argv[1]}", timeout=30, endpoints_only=True, **files)
trusting, distrusting = client("a.pem"), client("b.pem").with_timeout(0.5)
trusting.get("k")
from gevent import monkey
monkey.patch_all()
trusting.get("k")
try:
    distrusting.get("k")
except tetrarch.UnavailableError as error:
    sys.exit(error.code != "unreachable")
sys.exit("not verified")
"""


def elapsed() -> float:
    return asyncio.get_running_loop().time()


def make_certificates(directory: Path, *names: str) -> None:
    """Each is its own CA, and serves for both ends."""
    for name in names:
        request = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={name} -out {name}.pem -keyout {name}.key"
        command = [*request.split(), "-addext", "subjectAltName=IP:127.0.0.1"]
        subprocess.run(command, cwd=directory, check=True, capture_output=True)


def server_context(directory: Path, name: str) -> ssl.SSLContext:
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=directory / f"{name}.pem")
    tls.load_cert_chain(directory / f"{name}.pem", directory / f"{name}.key")
    tls.verify_mode = ssl.CERT_REQUIRED
    return tls


async def serve_once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    writer.write(reply("x" * 1_000_000, Connection="close").data)
    writer.close()


async def refuse_handshake(tls: ssl.SSLContext, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Sends the alert, as a node does. asyncio's own TLS server would only disconnect."""
    incoming = ssl.MemoryBIO()
    outgoing = ssl.MemoryBIO()
    session = tls.wrap_bio(incoming, outgoing, server_side=True)
    with suppress(ConnectionError):
        while data := await reader.read(65536):
            incoming.write(data)
            with suppress(ssl.SSLError):
                session.do_handshake()
            writer.write(outgoing.read())
    writer.close()


class Pool(Case):
    @simulated
    async def test_one_silent_try_discards_the_idle_connections_of_its_address(self) -> None:
        node = await self.node(Response(reply().data, delay=0.1))
        node.fixed["GET /v1/ns/default/keys/slow"] = Response(reply().data, delay=1.5)
        kv = self.client(node, endpoints_only=True)
        await asyncio.gather(*(kv.get("k") for _ in range(50)))
        node.forgotten = set(node.connections)
        self.assertEqual(len(node.forgotten), 50)
        await kv.get("k")
        slow = asyncio.create_task(kv.get("slow"))
        await asyncio.sleep(0.1)
        node.script = [HANG, reply()]
        await kv.with_timeout(3).get("k")
        await slow
        self.assertEqual(len(node.fixed_requests), 1)

    @simulated
    async def test_idle_connections_expire(self) -> None:
        node = await self.node(reply())
        kv = self.client(node, endpoints_only=True)
        used: set[asyncio.StreamWriter] = set()
        for pause, opened in (20, 1), (20, 1), (31, 1), (61, 2):
            await kv.get("k")
            used |= node.connections
            self.assertEqual(len(used), opened)
            await asyncio.sleep(pause)
        self.assertEqual(node.connections, set())

    @simulated
    async def test_dropped_client_keeps_only_what_its_handles_need(self) -> None:
        node = await self.node(reply(), lines({"type": "synced", "cursor": "c"}, then="hang"))
        kv = Client(node.address)
        await kv.get("k")
        mirror = await kv.mirror()
        del kv
        gc.collect()
        await asyncio.sleep(2)
        self.assertEqual(mirror.snapshot(), {})
        del mirror
        for _ in range(3):
            gc.collect()
            await asyncio.sleep(0.1)
        self.assertEqual((node.connections, asyncio.all_tasks()), (set(), {asyncio.current_task()}))

    @simulated
    async def test_slow_setup_outlasts_the_try_that_began_it(self) -> None:
        for count, self.setup_seconds in itertools.product((1, 2, 5), (lambda _: 1.99, lambda _: 2.5)):
            nodes = [await self.node(Response(reply().data, delay=0.2)) for _ in range(count)]
            await self.client(*nodes, endpoints_only=True).put("k", 1)
            self.assertEqual(sum(len(node.requests) for node in nodes), 1)

    @simulated
    async def test_slow_setups_serve_a_burst_also_beside_a_working_connection(self) -> None:
        node = await self.node(Response(reply().data, delay=0.2))
        kv = self.client(node, endpoints_only=True)
        await kv.get("k")
        self.setup_seconds = lambda _: 2.5
        await asyncio.gather(*(kv.put("k", 1) for _ in range(50)))
        self.assertEqual(len(node.requests), 51)

    @simulated
    async def test_blackhole_costs_a_second_and_sends_nothing(self) -> None:
        self.setup_seconds = lambda port: 1000 if port == 1 else 0
        hole, other = await self.node(), await self.node(reply())
        await self.client(hole, other, timeout=30).put("k", 1)
        self.assertAlmostEqual(elapsed(), 1, 2)
        kv = self.client(hole, timeout=20)
        await self.fails(kv.put("k", 1), "unreachable")
        self.assertLess(len(asyncio.all_tasks()), 15)
        self.setup_seconds, hole.script = lambda _: 0, [reply()]
        await kv.with_timeout(0.5).put("k", 1)

    @simulated
    async def test_slow_lookup_is_shared_and_forgotten_after_a_failure(self) -> None:
        old, new = await self.node(reply(), reply(), DROP), await self.node(reply())
        old.stops_after_script = True
        ports = [2, 1]

        async def look_up(*_: object) -> list[Any]:
            await asyncio.sleep(2.5)
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", ports.pop()))]

        self.stack.enter_context(mock.patch("tetrarch._connector.look_up", look_up))
        kv = self.client(Node([], address="kv.test:1"), endpoints_only=True)
        await asyncio.gather(kv.get("k"), kv.get("k"))
        await kv.get("k")
        self.assertEqual(new.header("Host"), ["kv.test:1"])

    @simulated
    async def test_changed_tls_files_apply_once_they_fit_together(self) -> None:
        def install(name: str, *files: str) -> None:
            for file in files:
                shutil.copy(at / f"{name}.{file.replace('ca', 'pem')}", at / file)

        async def get_from(name: str) -> None:
            async with await asyncio.start_unix_server(serve_once, at / "1", ssl=server_context(at, name)):
                await kv.get("k")

        at = Path(self.directory)
        make_certificates(at, "old", "new")
        install("old", "ca", "pem", "key")
        files = {"ca_file": at / "ca", "cert_file": at / "pem", "key_file": at / "key"}
        kv = self.client(Node([], address="127.0.0.1:1"), endpoints_only=True, timeout=0.1, **files)
        self.assertIn("certificate", (await self.fails(get_from("new"), "unreachable")).detail)
        (at / "ca").unlink()
        await get_from("old")
        install("new", "ca", "pem")
        await get_from("old")
        install("new", "key")
        await get_from("new")

    @simulated
    async def test_error_of_a_server_without_tls_says_what_to_write(self) -> None:
        async def serve_plain(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.read(65536)
            writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            writer.close()

        kv = self.client(Node([], address="https://127.0.0.1:1"), token="t", timeout=0.1)
        async with await asyncio.start_unix_server(serve_plain, Path(self.directory, "1")):
            self.assertIn("write http://127.0.0.1:1", (await self.fails(kv.get("k"), "unreachable")).detail)

    @simulated
    async def test_refused_client_certificate_is_named_and_not_applied(self) -> None:
        at = Path(self.directory)
        make_certificates(at, "node", "stranger")
        stranger = {"cert_file": at / "stranger.pem", "key_file": at / "stranger.key"}
        for version, files, advice in [
            (ssl.TLSVersion.TLSv1_3, stranger, "refused the client certificate .*stranger.pem"),
            (ssl.TLSVersion.TLSv1_2, stranger, "refused the client certificate .*stranger.pem"),
            (ssl.TLSVersion.TLSv1_3, {}, "give cert_file"),
        ]:
            tls = server_context(at, "node")
            tls.maximum_version = version
            kv = self.client(Node([], address="127.0.0.1:1"), timeout=0.1, ca_file=at / "node.pem", **files)
            async with await asyncio.start_unix_server(partial(refuse_handshake, tls), at / "1"):
                self.assertRegex((await self.fails(kv.put("k", 1), "unreachable")).detail, advice)

    @simulated
    async def test_certificate_alert_on_a_used_connection_leaves_a_write_unknown(self) -> None:
        def read_or_alert(session: ssl.SSLObject, *args: Any) -> bytes:
            if len(node.requests) == 2 and not session.server_side:
                raise ssl.SSLError(1, "[SSL: SSLV3_ALERT_CERTIFICATE_EXPIRED]")
            return read(session, *args)

        at = Path(self.directory)
        make_certificates(at, "a")
        node = Node([reply()], address="127.0.0.1:1", stops_after_script=True)
        files = {"ca_file": at / "a.pem", "cert_file": at / "a.pem", "key_file": at / "a.key"}
        kv = self.client(node, endpoints_only=True, timeout=0.1, **files)
        read = ssl.SSLObject.read
        self.stack.enter_context(mock.patch("ssl.SSLObject.read", read_or_alert))
        node.server = await asyncio.start_unix_server(node._serve, at / "1", ssl=server_context(at, "a"))
        await kv.put("k", 1)
        error = await self.fails(kv.put("k", 2), "no_response", "unknown")
        self.assertIn("refused the client certificate", error.detail)

    @simulated
    async def test_mirror_outlasts_a_401_for_its_certificate_on_new_connections(self) -> None:
        at = Path(self.directory)
        make_certificates(at, "a")
        node = Node([problem(401, "unauthenticated")], address="127.0.0.1:1")
        kv = self.client(node, endpoints_only=True, ca_file=at / "a.pem", cert_file=at / "a.pem", key_file=at / "a.key")
        tls = server_context(at, "a")
        async with await asyncio.start_unix_server(node._serve, at / "1", ssl=tls):
            mirror = await kv.mirror(wait=False)
            self.assertFalse(await mirror.wait_loaded(1))
            self.assertEqual(tls.session_stats()["accept_good"], len(node.requests))
            node.script = [lines({"type": "synced", "cursor": "c"}, then="hang")]
            self.assertTrue(await mirror.wait_loaded(6))

    def test_tls_works_on_uvloop(self) -> None:
        async def get() -> None:
            async with await asyncio.start_server(serve_once, "127.0.0.1", 0, ssl=server_context(at, "a")) as server:
                address, pem = f"127.0.0.1:{server.sockets[0].getsockname()[1]}", at / "a.pem"
                async with Client(address, timeout=30, ca_file=pem, cert_file=pem, key_file=at / "a.key") as kv:
                    self.assertIsNotNone(await kv.get("k"))

        at = Path(self.enterContext(tempfile.TemporaryDirectory()))
        make_certificates(at, "a")
        uvloop.run(get())

    def test_tls_is_verified_when_gevent_patches_after_the_client_was_created(self) -> None:
        async def run() -> None:
            async with await asyncio.start_server(serve_once, "127.0.0.1", 0, ssl=server_context(at, "a")) as server:
                command = [sys.executable, "-B", "-c", LATE_PATCH, str(server.sockets[0].getsockname()[1]), str(at)]
                ended = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=60)
                self.assertEqual(ended.returncode, 0, ended.stderr)

        at = Path(self.enterContext(tempfile.TemporaryDirectory()))
        make_certificates(at, "a", "b")
        asyncio.run(run())


class Framing(Case):
    @simulated
    async def test_body_ends_as_its_headers_say(self) -> None:
        for response, connections in [
            (Response(OK + b"content-length: 2\r\n\r\nab"), 1),
            (Response(OK + b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n1;x\r\nb\r\n0\r\nETag: late\r\n\r\n"), 1),
            (Response(b"HTTP/1.1 103 Hints\r\nETag: early\r\n\r\n" + OK + b"Content-Length: 2\r\n\r\nab"), 1),
            (Response(OK + b"Content-Encoding: gzip\r\nContent-Length: 22\r\n\r\n" + gzip.compress(b"ab")), 1),
            (Response(OK + b"\r\nab", "close"), 0),
            (Response(OK + b"Connection: close\r\nContent-Length: 2\r\n\r\nab"), 0),
            (Response(OK + b"Content-Length: 2\r\n\r\nab" + reply("unasked").data), 0),
        ]:
            node = await self.node(response)
            kv = self.client(node, endpoints_only=True)
            entries = [await kv.get("k"), await kv.get("k")]
            self.assertEqual([entry and (entry.value, entry.etag) for entry in entries], [(b"ab", None)] * 2)
            await asyncio.sleep(0.1)
            self.assertEqual((len(node.requests), len(node.connections)), (2, connections), response)

    @simulated
    async def test_broken_response_is_never_a_value(self) -> None:
        for response, code in [
            (Response(OK + b"Content-Length: 3\r\n\r\nab", "close"), "no_response"),
            (Response(OK + b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n", "close"), "no_response"),
            (Response(OK + b"Content-Le", "close"), "no_response"),
            (Response(b"SSH-2.0\r\n"), "no_response"),
            (Response(b"HTTP/1.1 101 X\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"), "bad_response"),
            (reply(1, Long="x" * 600_000), "no_response"),
            (reply("not compressed", Content_Encoding="gzip"), "no_response"),
        ]:
            await self.fails(self.client(await self.node(response), timeout=0.1).get("k"), code)

    @simulated
    async def test_stream_that_nobody_reads_holds_the_node_back(self) -> None:
        node = await self.node(lines(*[{"type": "x" * 10_000}] * 300, {"type": "synced", "cursor": "c"}, then="hang"))
        watch = await self.client(node, endpoints_only=True).watch(initial=True)
        await asyncio.sleep(1)
        self.assertGreater(next(iter(node.connections)).transport.get_write_buffer_size(), 0)
        self.assertEqual((await anext(watch)).type, "synced")
