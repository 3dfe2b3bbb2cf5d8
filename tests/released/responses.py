"""Records responses in the form that tests/cluster/released/responses.rs compares, and compares them in the same way.

A record has the `path` of a GET, the `status`, some `headers`, and either the `value` in base64 or a part of the
`json`. A header that is `true` may have any value. With `times`, the body is the value repeated that often.
"""

import base64
import json
import pathlib

from cluster import Endpoint, Json, until

HEADERS = ("etag", "content-type", "kv-revision", "kv-version", "kv-lease", "kv-group", "kv-receipt", "kv-siblings",
           "kv-context")


def to_base64(value: bytes) -> str:
    return base64.urlsafe_b64encode(value).decode().rstrip("=")


def record(node: Endpoint, path: str, headers: tuple[str, ...] = HEADERS) -> Json:
    """Returns the record of the response to a GET, with these headers."""
    response = node.send("GET", path)
    kept = {name: value for name, value in response.headers.items() if name in headers}
    result: Json = {"path": path, "status": response.status, "headers": kept}
    if response.status == 200 and "/keys/" in path:
        return result | {"value": to_base64(response.body)}
    document = json.loads(response.body)
    if response.status >= 400:
        # Texts for people may change.
        return result | {"json": {"code": document["code"]}}
    # A short history has expired when the test runs, and the view of a scan changes with each start of a node.
    document.pop("history_bytes", None)
    document.pop("view", None)
    return result | {"json": document}


def value_record(path: str, value: bytes) -> Json:
    return {"path": path, "status": 200, "value": to_base64(value)}


def json_record(path: str, document: Json, status: int = 200) -> Json:
    return {"path": path, "status": status, "json": document}


def shared_part(one: Json, two: Json) -> Json:
    """Returns what two JSON values have in common; None where they differ."""
    if isinstance(one, dict) and isinstance(two, dict):
        shared = {name: shared_part(one[name], two[name]) for name in one if name in two}
        return {name: value for name, value in shared.items() if value is not None}
    if isinstance(one, list) and isinstance(two, list) and len(one) == len(two):
        return [shared_part(first, second) for first, second in zip(one, two)]
    return one if one == two else None


def matches(node: Endpoint, expected: Json) -> bool:
    """Returns whether a node responds as recorded."""
    response = node.send("GET", expected["path"])
    if response.status != expected["status"]:
        return False
    for name, value in expected.get("headers", {}).items():
        if name not in response.headers or value not in (True, response.headers[name]):
            return False
    if "json" in expected:
        return bool(shared_part(expected["json"], json.loads(response.body)) == expected["json"])
    return response.body == base64.urlsafe_b64decode(expected["value"] + "==") * int(expected.get("times", 1))


def await_all(node: Endpoint, records: list[Json]) -> None:
    """Waits until a node responds as recorded."""
    for expected in records:
        try:
            until(f"the response is {expected}", lambda: matches(node, expected))
        except AssertionError as error:
            raise AssertionError(f"{error}; it is {node.send('GET', expected['path'])}") from None


def write_json(file: pathlib.Path, fields: dict[str, Json]) -> None:
    """Writes compact JSON with a line for each field, and for each item of a list."""
    lines = []
    for name, value in fields.items():
        if isinstance(value, list) and value and isinstance(value[0], dict):
            text = "[\n" + ",\n".join(json.dumps(item, separators=(",", ":")) for item in value) + "\n]"
        else:
            text = json.dumps(value, separators=(",", ":"))
        lines.append(f'"{name}":{text}')
    file.write_text("{\n" + ",\n".join(lines) + "\n}\n")
