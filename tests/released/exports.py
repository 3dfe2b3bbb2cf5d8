"""Makes the fixtures in exports/: the files that `kv export` and `ns export` of a release write.

The archive has the files. The JSON file has `namespaces`, each with the `settings` to create it with, the `imports`
that fill it, and the `reads` that the exporting cluster has answered.
"""

import json
import pathlib
import tempfile

from cluster import (EVENTUAL_TYPES, HERE, JSON, MERGE, OPERATION, TEXT, Cluster, Endpoint, Json, Release,
                     key, pack, until)
from responses import record, write_json

# The first formats whose releases export media types and deadlines, and the only one with `--old-format`.
MEDIA_TYPES_FORMAT = 2
DEADLINES_FORMAT = 4
OLD_FORMAT_FLAG_FORMAT = 6
# The status of a key with several values.
SIBLINGS = 300
BINARY = bytes(range(256))


class Exporter:
    """Collects the files of a cluster, and what their import must give."""

    def __init__(self, cluster: Cluster, folder: pathlib.Path) -> None:
        self.cluster = cluster
        self.folder = folder
        self.namespaces: list[Json] = []
        # The headers that a record of NDJSON keeps.
        self.ndjson_headers = ["content-type"] if cluster.release.format >= MEDIA_TYPES_FORMAT else []

    def kv_export(self, ns: str, file: str, form: str, *arguments: str) -> Json:
        """Writes a file with `kv export`, and returns how to import it."""
        (self.folder / file).write_bytes(self.cluster.run("kv", "export", "--ns", ns, "--format", form, *arguments))
        return {"command": "kv", "file": file, "flags": ["--format", form]}

    def ns_export(self, ns: str, file: str, *arguments: str) -> Json:
        """Writes a file with `ns export`, and returns how to import it."""
        self.cluster.run("ns", "export", ns, str(self.folder / file), *arguments)
        return {"command": "ns", "file": file, "flags": []}

    def expect(self, settings: Json, imports: list[Json], source: str, names: list[str], *headers: str) -> None:
        """Records that the imports give a new namespace these keys of the source, with these headers."""
        target = settings["name"]
        reads = []
        for name in names:
            read = record(self.cluster.node(1), key(source, name), headers)
            if read["status"] == SIBLINGS:
                read["json"] = {"siblings": [{"value": sibling["value"]} for sibling in read["json"]["siblings"]]}
            if name == "expiring":
                read["headers"]["kv-expires-in-ms"] = True
            reads.append(read | {"path": key(target, name)})
        self.namespaces.append({"settings": settings, "imports": imports, "reads": reads})


def export_linearizable(exporter: Exporter) -> None:
    one = exporter.cluster.node(1)
    texts = {"text/plain": b"a value", "text/schlüssel ä": "ü €".encode(), "text/json": b'{"a": [1, "\\n"]}'}
    others = {"binary": BINARY, "empty": b"", "lines": b"one\ttwo\nthree\n"}
    for name, value in texts.items():
        one.done("PUT", key("default", name), value, JSON if name == "text/json" else TEXT)
    for name, value in others.items():
        one.done("PUT", key("default", name), value)
    names = [*texts, *others]
    if exporter.cluster.release.format >= DEADLINES_FORMAT:
        one.done("PUT", key("default", "expiring") + "?ttl=365d", b"for a year", TEXT)
        names.append("expiring")
    ndjson = exporter.kv_export("default", "keys.ndjson", "ndjson")
    exporter.expect({"name": "ndjson"}, [ndjson], "default", names, *exporter.ndjson_headers)
    tsv = exporter.kv_export("default", "keys.tsv", "tsv", "--prefix", "text/")
    exporter.expect({"name": "tsv"}, [tsv], "default", list(texts))


def write_eventual(cluster: Cluster, kind: str, node: Endpoint, site: str, name: str) -> None:
    """Writes to a key without having read it, so that an `mv` key keeps the values of all sites."""
    path = key(kind, name)
    if kind in ("lww", "mv"):
        node.done("PUT", path, site.encode(), TEXT)
    elif kind == "counter":
        node.done("PATCH", path, b'{"add":%d}' % len(site), OPERATION)
    elif kind == "set":
        node.done("PATCH", path, json.dumps({"set_add": [site, "gone"]}).encode(), OPERATION)
        node.done("PATCH", path, b'{"set_remove":["gone"]}', OPERATION)
    else:
        node.done("PATCH", path, json.dumps({site: {"list": [1], "gone": 1}}).encode(), MERGE)
        node.done("PATCH", path, json.dumps({site: {"gone": None}}).encode(), MERGE)
    cluster.converge([kind])


def export_eventual(exporter: Exporter, kind: str) -> None:
    """Exports a namespace twice. The second file removes a key that the first has."""
    cluster = exporter.cluster
    one = cluster.node(1)
    settings = {"name": kind, "mode": "eventual", "type": kind}
    cluster.create(kind, mode="eventual", type=kind)
    names = ["shared", "removed", "written again", "single/a"]
    for name in names:
        write_eventual(cluster, kind, one, "one", name)
    write_eventual(cluster, kind, cluster.node(2), "second", "shared")
    earlier = exporter.ns_export(kind, f"{kind}.earlier")
    vector = one.done("POST", f"/v1/ns/{kind}/export").headers["kv-vector"]
    for name in ("removed", "written again"):
        context = one.done("GET", key(kind, name)).headers.get("kv-context")
        one.done("DELETE", key(kind, name), headers={"KV-Context": context} if context else {})
    write_eventual(cluster, kind, one, "again", "written again")
    if kind in ("lww", "mv"):
        one.done("PUT", key(kind, "single/binary"), BINARY)
        names.append("single/binary")
        if cluster.release.format >= DEADLINES_FORMAT:
            one.done("PUT", key(kind, "expiring") + "?ttl=365d", b"for a year", TEXT)
            one.done("PUT", key(kind, "expired") + "?ttl=1s", b"for a second", TEXT)
            until("a key has expired", lambda: one.send("GET", key(kind, "expired")).status == 404)
            names += ["expiring", "expired"]
    cluster.converge([kind])
    later = exporter.ns_export(kind, f"{kind}.later")
    exporter.expect(settings, [earlier, later], kind, names, "content-type")
    if kind == "mv":
        assert one.send("GET", key(kind, "shared")).status == SIBLINGS
        # A record of `kv export` has one value.
        names = [name for name in names if name.startswith("single/")]
    ndjson = exporter.kv_export(kind, f"{kind}.ndjson", "ndjson", "--prefix", "single/" if kind == "mv" else "")
    exporter.expect(settings | {"name": f"{kind}-ndjson"}, [ndjson], kind, names, *exporter.ndjson_headers)
    if kind == "lww":
        difference = exporter.ns_export(kind, "lww.difference", "--since", vector)
        exporter.expect(settings | {"name": "lww-difference"}, [earlier, difference], kind, names)
    if kind == "lww" and cluster.release.format == OLD_FORMAT_FLAG_FORMAT:
        old = exporter.ns_export(kind, "lww.old-format", "--old-format")
        exporter.expect(settings | {"name": "lww-old-format"}, [old], kind, names)


def make(release: Release) -> None:
    """Writes exports/VERSION.tar.zst and exports/VERSION.json."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = pathlib.Path(temporary)
        (folder / "files").mkdir()
        with Cluster(release, folder) as cluster:
            cluster.found()
            exporter = Exporter(cluster, folder / "files")
            export_linearizable(exporter)
            for kind in EVENTUAL_TYPES:
                export_eventual(exporter, kind)
        (HERE / "exports").mkdir(exist_ok=True)
        pack(exporter.folder, ["."], HERE / "exports" / f"{release.version}.tar.zst")
        write_json(HERE / "exports" / f"{release.version}.json", {"namespaces": exporter.namespaces})
