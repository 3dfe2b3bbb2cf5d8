"""Makes the data directory of one node whose history a later release must roll back with care. Needs release 0.4.0.

That release records no deadline when one TTL replaces another, and does not record where the restore of each
namespace has ended. The backup that was restored is packed too. The JSON file has the times to go back to, and the
deadlines that the keys had.
"""

import json
import pathlib
import shutil
import subprocess
import tempfile

from cluster import HERE, Cluster, Json, Release, key, pack, until


def one_node(release: Release, folder: pathlib.Path) -> Cluster:
    cluster = Cluster(release, folder, groups=1)
    cluster.founders = (1,)
    return cluster


def newest_time(cluster: Cluster, ns: str, name: str) -> str:
    """Returns the time of the newest version of a key."""
    return str(cluster.node(1).get(f"/v1/ns/{ns}/history?key={name}")["versions"][0]["time"])


def archive_with_changes(release: Release, folder: pathlib.Path) -> str:
    """Returns the location of an archive whose changes write and delete `code`, and write `k1` again."""
    location = str(folder / "archive")
    with one_node(release, folder) as cluster:
        cluster.found()
        one = cluster.node(1)
        cluster.run("ns", "create", "restored", "--history", "90d")
        one.done("PUT", key("restored", "k1"), b"first")
        command = [release.binary, "backup", "archive", location, "--every=1s", f"--endpoint=127.0.0.1:{one.port}"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as archiver:
            try:
                wait_for_restore_points(release, location)
                one.done("PUT", key("restored", "code") + "?ttl=365d", b"secret")
                wait_for_restore_points(release, location)
                one.done("DELETE", key("restored", "code"))
                one.done("PUT", key("restored", "k1"), b"second")
                wait_for_restore_points(release, location)
            finally:
                archiver.terminate()
    return location


def wait_for_restore_points(release: Release, location: str) -> None:
    """Waits until the list of an archive has changed twice, so that it has all earlier writes."""
    lists = set()

    def has_changed_twice() -> bool:
        listed = subprocess.run([release.binary, "backup", "list", "--json", location], capture_output=True)
        lists.add(listed.stdout)
        return len(lists) > 2

    until("the archive has two further restore points", has_changed_twice, interval_s=0.3)


def make_mistake(cluster: Cluster) -> str:
    """Writes "good" and then "bad" to `k1`, and returns the time of the first."""
    one = cluster.node(1)
    until("the history has its start", lambda: one.serves("/v1/ns/restored/history?key=k1"))
    one.done("PUT", key("restored", "k1"), b"good")
    time = newest_time(cluster, "restored", "k1")
    one.done("PUT", key("restored", "k1"), b"bad")
    return time


def write_deadlines(cluster: Cluster) -> Json:
    """Writes keys with a TTL, and then deletes one and shortens another. Returns the time between, and its keys."""
    one = cluster.node(1)
    cluster.run("ns", "create", "sessions", "--history", "90d")
    for name in ("deleted", "kept", "shortened", "unrecorded"):
        one.done("PUT", key("sessions", name) + "?ttl=300d", b"v")
    time = newest_time(cluster, "sessions", "unrecorded")
    exported = [json.loads(line) for line in cluster.run("kv", "export", "--ns=sessions").splitlines()]
    one.done("DELETE", key("sessions", "deleted"))
    one.done("PUT", key("sessions", "unrecorded") + "?ttl=30d", b"v")
    return {"before_changes": time, "exported": exported}


def make(release: Release) -> None:
    """Writes rollbacks/VERSION.tar.zst and rollbacks/VERSION.json."""
    with tempfile.TemporaryDirectory() as source, tempfile.TemporaryDirectory() as temporary:
        location = archive_with_changes(release, pathlib.Path(source))
        folder = pathlib.Path(temporary)
        with one_node(release, folder) as cluster:
            cluster.found()
            cluster.run("backup", "restore", location, "--ns", "restored")
            assert cluster.node(1).done("GET", key("restored", "k1")).body == b"second"
            times = {"between_restores": make_mistake(cluster)}
            cluster.run("backup", "restore", location, "--ns", "restored=copy")
            times["after_restores"] = make_mistake(cluster)
            expected = times | write_deadlines(cluster)
            cluster.terminate([1])
        (HERE / "rollbacks").mkdir(exist_ok=True)
        (HERE / "rollbacks" / f"{release.version}.json").write_text(json.dumps(expected, indent=1) + "\n")
        (folder / "node-1" / "LOCK").unlink()
        shutil.copytree(location, folder / "archive")
        pack(folder, ["archive", "node-1"], HERE / "rollbacks" / f"{release.version}.tar.zst")
