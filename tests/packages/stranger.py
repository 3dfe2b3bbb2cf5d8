"""A client without credentials, which sends every request that a listener knows, and reports what it gets.

The routes of the native API come from the node's own /openapi.json. Internal paths and etcd's come from the sources.
"""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from kubelet import connect
from servers import NETWORK_ERRORS, Failure

SOURCES = Path(__file__).resolve().parents[2] / "src"
SCHEMES = ("HTTPS", "HTTP")
METHODS = ("GET", "HEAD", "PUT", "POST", "PATCH", "DELETE")
# The routes that docs/guides/security.md names as public.
PUBLIC = re.compile(r"/(livez|readyz|openapi\.json|ui(/.*)?)?")
TIMEOUT_SECONDS = 60
BODY_BYTES_MAX = 1 << 22
UPGRADE = {"connection": "upgrade", "upgrade": "tetrarch-peer", "user-agent": "tetrarch-node/1"}
# The reasons of refusals with the status 400 or INVALID_ARGUMENT. The first two are in the words of etcd.
REFUSALS = ("user name is empty", "authentication failed", "requires TLS", "tls_required")


@dataclass(frozen=True)
class Response:
    # 0 if the listener has closed the connection without a response.
    status: int
    text: str

    def is_refusal(self) -> bool:
        is_bad_request = self.status == 400 and (not self.text or any(reason in self.text for reason in REFUSALS))
        return self.status in (0, 401, 403) or is_bad_request


@dataclass(frozen=True)
class Listener:
    address: str
    port: int

    def send(self, scheme: str, method: str, path: str, headers: dict[str, str] | None = None) -> Response:
        body = "{}" if method in ("PUT", "POST", "PATCH") else None
        try:
            with closing(connect(self.address, self.port, scheme, TIMEOUT_SECONDS)) as connection:
                connection.request(method, path, body, headers or {})
                response = connection.getresponse()
                # A stream has no end.
                text = response.read(BODY_BYTES_MAX) if response.length else b""
                return Response(response.status, text.decode(errors="replace"))
        except TimeoutError as error:
            raise Failure(f"{self} does not respond to {method} {path}") from error
        except NETWORK_ERRORS as error:
            return Response(0, repr(error))

    def public(self, path: str) -> str | None:
        """Returns the body of a public route, or None if the listener does not serve it."""
        responses = [self.send(scheme, "GET", path) for scheme in SCHEMES]
        return next((response.text for response in responses if response.status == 200), None)


def native_leaks(listener: Listener, openapi: str) -> Iterator[str]:
    paths = json.loads(openapi)["paths"]
    if "/metrics" not in paths:
        raise Failure(f"/openapi.json lacks routes: {list(paths)}")
    for pattern, operations in paths.items():
        path = re.sub(r"\{\w+\}", "1", pattern.replace("{ns}", "default"))
        methods = [] if PUBLIC.fullmatch(path) else [method for method in METHODS if method.lower() in operations]
        for method in methods:
            for scheme in SCHEMES:
                if not (response := listener.send(scheme, method, path)).is_refusal():
                    yield f"native API: {scheme} {method} {path}: {response}"


@cache
def internal_paths() -> list[str]:
    sources = "".join(file.read_text() for file in SOURCES.rglob("*.rs"))
    return sorted(set(re.findall(r'&str = "(/internal/[^"]*)"', sources)))


def internal_leaks(listener: Listener) -> Iterator[str]:
    for path in internal_paths():
        for scheme in SCHEMES:
            responses = [listener.send(scheme, method, path) for method in METHODS]
            # These say only that the path is not served, or not to such a request.
            for response in responses:
                if not response.is_refusal() and response.status not in (404, 405, 426):
                    yield f"internal path: {scheme} {path}: {response}"


def peer_leaks(listener: Listener) -> Iterator[str]:
    for purpose in ("frames", "bulk"):
        for scheme in SCHEMES:
            response = listener.send(scheme, "GET", "/internal/peer", UPGRADE | {"tetrarch-purpose": purpose})
            if not response.is_refusal():
                yield f"peer protocol: {scheme} {purpose}: {response}"


def grpc_leak(listener: Listener, scheme: str, method: str) -> str | None:
    """Sends an empty message."""
    path = method if method.startswith("/") else f"/etcdserverpb.{method}"
    command = ["curl", "--disable", "--silent", "--insecure", "--noproxy", "*", "--http2-prior-knowledge", "--include"]
    command += ["--max-time", "10", "--header", "content-type: application/grpc", "--data-binary", "@-"]
    command.append(f"{scheme.lower()}://{listener.address}:{listener.port}{path}")
    result = subprocess.run(command, input=bytes(5), capture_output=True, check=False)
    text = result.stdout.decode(errors="replace").replace("%20", " ")
    is_closed = scheme == "HTTP" and not text
    is_refused = is_closed or any(reason in text for reason in REFUSALS)
    return None if is_refused else f"etcd's gRPC: {scheme} {path}: {text!r}"


def etcd_leaks(listener: Listener) -> Iterator[str]:
    table = (SOURCES / "etcd/routes.rs").read_text().partition("const GATEWAY")[2].partition("];")[0]
    for path, method in re.findall(r'\("(\S+)", "(\S+)"\)', table):
        for scheme in SCHEMES:
            if not (response := listener.send(scheme, "POST", f"/v3/{path}")).is_refusal():
                yield f"etcd's gateway: {scheme} {path}: {response}"
            if leak := grpc_leak(listener, scheme, method):
                yield leak


def leaks(listener: Listener) -> Iterator[str]:
    """Returns the responses that are no refusals, each after the name of its protocol."""
    if openapi := listener.public("/openapi.json"):
        yield from peer_leaks(listener)
        yield from internal_leaks(listener)
        yield from native_leaks(listener, openapi)
    elif listener.public("/version"):
        yield from etcd_leaks(listener)
    else:
        raise Failure(f"{listener} serves an unknown protocol: teach stranger.py its requests")
