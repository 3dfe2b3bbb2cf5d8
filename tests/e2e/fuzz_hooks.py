"""What schemathesis does not know by itself: the extensions of the description, how a batch is written, and
which responses have no end."""

import io
import json
import socket
import struct

import schemathesis
import urllib3

FOLLOWED = ("/overview", "/conflicts", "/trace", "/watch")
STREAMS = ("application/x-ndjson", "text/event-stream")


@schemathesis.hook
def before_load_schema(_context, raw_schema):
    """Puts back the schemas that the description hides from generators of clients."""
    for item in raw_schema["paths"].values():
        for operation in item.values():
            for body in [operation.get("requestBody", {}), *operation["responses"].values()]:
                if "x-alternatives" in body:
                    body.setdefault("content", {}).update(body["x-alternatives"])
                for form in body.get("content", {}).values():
                    if "x-itemSchema" in form:
                        form["schema"] = form["x-itemSchema"]


schemathesis.serializer.alias("application/vnd.tetrarch.copy", "application/octet-stream")


@schemathesis.serializer("application/x-ndjson")
def lines(_context, value):
    """The generated operation several times, so that a batch has more than one line."""
    if isinstance(value, bytes):
        return value
    line = json.dumps(value, default=str).encode("utf-8", "surrogatepass")
    return b"\n".join([line, line, line])


@schemathesis.hook
def map_path_parameters(context, path_parameters):
    """Mostly a namespace that exists: otherwise all that is tried of keys ends at 404. Namespaces
    themselves are left alone: the one that all use would be deleted, or its quota set to 0."""
    name = (path_parameters or {}).get("ns")
    if context.operation.path.startswith("/v1/ns/") and isinstance(name, str) and len(name) != 3:
        path_parameters["ns"] = "default"
    return path_parameters


@schemathesis.hook
def before_call(context, case, kwargs):
    """Reads only the head of a stream that may never end. Asks for the readiness of a namespace that exists, since
    503 is the right response for any other."""
    if context.operation.path == "/readyz" and isinstance(case.query, dict) and "ns" in case.query:
        case.query["ns"] = "default"
    if context.operation.path.endswith(FOLLOWED):
        kwargs["hooks"] = {"response": without_stream}


def without_stream(response, **_options):
    if response.headers.get("Content-Type", "").startswith(STREAMS):
        # A reset ends the stream at once. After a mere close, it counts for the node's limits until the next write.
        response.raw.connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        response.close()
        response.raw = urllib3.HTTPResponse(io.BytesIO(), headers=response.raw.headers, preload_content=False)
