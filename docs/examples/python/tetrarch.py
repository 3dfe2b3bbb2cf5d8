"""A small client of Tetrarch's HTTP API, with failover and idempotency keys. One thread may use it."""

import http.client
import json
import os
import time
import urllib.error
import urllib.request
import uuid
from typing import Any

ENDPOINTS = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103"  # those of `tetrarch dev`
CALL_SECONDS = 10  # for a call with all its tries
TRY_SECONDS = 2  # after that the next node is asked


class Error(Exception):
    """A failed call. Its `outcome` is `not_applied`, `applied` or `unknown`."""

    def __init__(self, code: str, outcome: str, detail: str) -> None:
        super().__init__(f"{detail} ({code}, outcome {outcome})")
        self.code = code
        self.outcome = outcome


class Client:
    def __init__(self) -> None:
        endpoints = os.environ.get("TETRARCH_ENDPOINTS", ENDPOINTS).split(",")
        self.urls = [url if "://" in url else f"http://{url}" for url in endpoints]
        self.token = os.environ.get("TETRARCH_TOKEN")
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def read(self, path: str) -> Any:
        return self.call("GET", path, None, {})

    def write(self, method: str, path: str, body: object = None, wait: int = 0) -> Any:
        """All tries have the same key, so the write takes effect once. `wait` is the wait for a lock."""
        return self.call(method, path, body, {"Idempotency-Key": str(uuid.uuid4())}, wait)

    def txn(self, body: object) -> Any:
        return self.write("POST", "/v1/ns/default/txn", body)

    def renew(self, lease: str) -> None:
        """A renewal needs no idempotency key: a second one is harmless."""
        self.call("POST", f"/v1/leases/{lease}/renew", None, {})

    def call(self, method: str, path: str, body: object, headers: dict[str, str], wait: int = 0) -> Any:
        headers = {**headers, "Content-Type": "application/json", "Request-Timeout": f"{TRY_SECONDS}s"}
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        data = None if body is None else json.dumps(body).encode()
        deadline = time.monotonic() + CALL_SECONDS + wait
        outcome = "not_applied"
        while True:
            url = self.urls[0]
            try:
                status, reply = self.send(urllib.request.Request(url + path, data, headers, method=method), wait)
            except (OSError, http.client.HTTPException, ValueError) as error:
                status, reply = 504, {"code": "no_response", "outcome": "unknown", "detail": f"{url}: {error}"}
            if status < 300:
                return reply
            # The refusal of one try does not show that an earlier try had no effect.
            if reply["outcome"] != "not_applied":
                outcome = reply["outcome"]
            if status not in (408, 500, 503, 504) or outcome == "applied" or time.monotonic() > deadline:
                raise Error(reply["code"], outcome, reply["detail"])
            self.urls.append(self.urls.pop(0))
            time.sleep(0.1)

    def send(self, request: urllib.request.Request, wait: int) -> tuple[int, Any]:
        try:
            with self.opener.open(request, timeout=TRY_SECONDS + wait + 1) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as error:
            if error.headers.get_content_type() != "application/problem+json":
                raise  # the response of a proxy
            return error.code, json.load(error)
