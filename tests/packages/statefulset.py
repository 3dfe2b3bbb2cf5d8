#!/usr/bin/env python3
"""Runs the manifest by docs/guides/kubernetes.md against a real API server and controller manager, with real nodes.

The cluster is created, loses a disk, grows, is updated, shrinks and enables etcd's API. Meanwhile it keeps its size and
its keys, and the replacement of the disk stops no other pod.

The stand-in of kubelet.py runs the pods. Needs root, and `kube-apiserver` (1.34), `kube-controller-manager`, `kubectl`,
`ip`, `jq` and `openssl` in PATH.
"""

import argparse
import json
import os
import re
import shutil
import sys
from contextlib import closing
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / folder) for folder in ("kit", "etcd")]
from kubelet import ETCD_PORT, OBJECTS, Kubelet, connect  # noqa: E402
from kubernetes import ApiServer, create_credentials  # noqa: E402
from pod_network import isolate  # noqa: E402
from servers import (  # noqa: E402
    OTHER_PORT,
    Cluster,
    Failure,
    Json,
    Servers,
    argument_parser,
    expect,
    require,
    run_test,
    wait_for,
)

ROOT = Path(__file__).resolve().parents[2]
MANIFEST = "src/packaging/kubernetes.yaml"
ROLLOUT = "kubectl rollout status statefulset tetrarch"
KEYS = [f"key-{number}" for number in range(20)]
# `kubectl exec` and `kubectl logs` need a real kubelet. With separate keys, functions.sh has another `admin`.
SHELL = """
kubectl() {
  case "$1 $2" in
    "exec -i") sh "$HOME/$3.exec" "${@:6}" ;;
    exec*) sh "$HOME/$2.exec" "${@:5}" </dev/null ;;
    "logs job/"*) cat "$HOME/${2#job/}"-*.log ;;
    *) command kubectl "$@" ;;
  esac
}
admin() { kubectl exec tetrarch-0 -- /usr/bin/tetrarch "$@"; }
if [ -e functions.sh ]; then . ./functions.sh; fi
"""


def printed(heading: str, guide: str = "kubernetes.md") -> list[str]:
    """Returns the blocks of commands between a heading of a guide and the next one."""
    section = (ROOT / "docs/guides" / guide).read_text().split(f"# {heading}\n")[1].split("\n##")[0]
    blocks = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    if not blocks:
        raise Failure(f"{guide} has no commands under {heading!r}")
    return blocks


class Operator:
    """Types commands, while the kubelet works."""

    def __init__(self, servers: Servers, binary: str) -> None:
        require("kube-apiserver", "kube-controller-manager", "kubectl", "ip", "openssl")
        api, kubeconfig = start_control_plane(servers, binary)
        self.servers = servers
        self.kubelet = Kubelet(servers, api, binary)
        self.variables = {
            "PATH": f"{self.kubelet.image}/usr/bin:{os.environ['PATH']}",
            "HOME": str(servers.directory),
            "KUBECONFIG": str(kubeconfig),
            "REGISTRY": "registry.example/team",
        }
        self.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")

    def run(self, commands: str) -> str:
        """Returns the output of commands that must succeed."""
        log = self.servers.directory / "commands.log"
        log.write_text("")
        command = ["bash", "-e", "-o", "pipefail", "-c", SHELL + commands]
        process = self.servers.start("commands", command, cwd=self.servers.directory, env=self.variables)
        self.kubelet.wait_for(commands, lambda: process.poll() is not None)
        if process.returncode != 0:
            raise Failure(f"{commands}\n{log.read_text()}")
        return log.read_text()

    def follow(self, heading: str, in_place_of_helm: str | None = None) -> None:
        commands = "".join(printed(heading))
        if in_place_of_helm:
            commands = re.sub(r"helm upgrade [^&\n]*", f"{in_place_of_helm} ", commands)
        self.kubelet.started.clear()
        print(f"== {heading}\n{self.run(commands)}", flush=True)

    def etcd_put(self, pod: str, headers: dict[str, str]) -> int:
        """Returns the status of a write through etcd's API."""
        with closing(connect(self.kubelet.address(pod), ETCD_PORT, "HTTPS", 30)) as connection:
            connection.request("POST", "/v3/kv/put", '{"key": "YQ=="}', headers)
            return connection.getresponse().status

    def check_etcd(self) -> None:
        token = (self.servers.directory / "cluster/admin.token").read_text().strip()
        for pod in self.kubelet.running():
            statuses = [self.etcd_put(pod, {}), self.etcd_put(pod, {"Authorization": token})]
            expect(f"puts at {pod}, without and with a token", statuses, [400, 200])

    def status(self) -> Json:
        # A slow command also prints notes, so its result goes to a file.
        self.run("admin cluster status --json >status.json")
        return dict(json.loads((self.servers.directory / "status.json").read_text()))

    def states(self) -> dict[int, str]:
        return {node["id"]: node["state"] for node in self.status()["nodes"] if node["state"] != "removed"}

    def has_zone(self, node: int, zone: str) -> bool:
        nodes = (self.status().get("placement") or {}).get("nodes", [])
        return any((known["id"], known.get("zone")) == (node, zone) for known in nodes)

    def write_keys(self) -> None:
        self.run(f"for key in {' '.join(KEYS)}; do admin kv put --timeout 60s $key $key; done")

    def check(self, pods: int, active: list[int]) -> None:
        """Waits until exactly these nodes are members, and reads all keys."""
        wanted = dict.fromkeys(active, "active")
        wait_for(f"the nodes {active}", lambda: self.states() == wanted)
        expect("running pods", self.kubelet.running(), [f"tetrarch-{number}" for number in range(pods)])
        self.run(f"for key in {' '.join(KEYS)}; do admin kv get --timeout 60s $key; done >values")
        expect("values", (self.servers.directory / "values").read_text(), "".join(KEYS))


def start_control_plane(servers: Servers, binary: str) -> tuple[ApiServer, Path]:
    """Returns the API server, and a kubeconfig for it."""
    store = Cluster(servers, binary, ["kube"])
    store.run("ns", "create", "kube", "--layout=kubernetes")
    token = create_credentials(servers)
    api = ApiServer(servers, OTHER_PORT, [f"http://127.0.0.1:{store.etcd_port('kube', 1)}"], token)
    server = {"server": f"https://127.0.0.1:{api.port}", "certificate-authority": str(servers.directory / "cert.pem")}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    kubeconfig = servers.directory / "kubeconfig"
    kubeconfig.write_text(json.dumps(config))
    kubeconfig.chmod(0o600)
    controllers = "statefulset,job,garbagecollector,serviceaccount,pvc-protection"
    flags = [f"--controllers={controllers}", "--leader-elect=false", "--secure-port=0"]
    servers.start("controllers", ["kube-controller-manager", f"--kubeconfig={kubeconfig}", *flags])
    wait_for("the controllers", lambda: api.send("GET", f"{OBJECTS}/serviceaccounts/default")[0] == 200)
    return api, kubeconfig


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    operator = Operator(servers, arguments.binary)
    kubelet = operator.kubelet
    shutil.copy(ROOT / MANIFEST, servers.directory)

    operator.follow("Install with the manifest")
    operator.follow("Connect")
    operator.write_keys()
    operator.check(3, [1, 2, 3])

    kubelet.lose_disk("tetrarch-1")
    operator.follow("Replace a lost disk", "kubectl create configmap tetrarch-ids --from-literal=NODE_ID_OFFSET=100")
    operator.check(3, [1, 3, 102])
    expect("pods started for the lost disk", kubelet.started, ["tetrarch-1"])

    operator.follow("Scale up", f"kubectl scale statefulset tetrarch --replicas=5; {ROLLOUT}")
    operator.check(5, [1, 3, 102, 104, 105])

    operator.run("sed -i 's|tetrarch:0.7.0|tetrarch:next|' kubernetes.yaml")
    kubelet.started.clear()
    operator.run(f"kubectl apply -f kubernetes.yaml; {ROLLOUT}")
    expect("pods started for the update", kubelet.started, [f"tetrarch-{number}" for number in (4, 3, 2, 1, 0)])
    operator.check(5, [1, 3, 102, 104, 105])

    operator.follow("Scale down", "kubectl scale statefulset tetrarch --replicas=4")
    operator.check(4, [1, 3, 102, 104])

    listener = "kubectl create configmap tetrarch-settings --from-literal='TETRARCH_ETCD_LISTEN=config=[::]:2379'"
    operator.follow("Serve the etcd API", f"{listener}; kubectl rollout restart statefulset tetrarch; {ROLLOUT}")
    operator.check(4, [1, 3, 102, 104])
    operator.check_etcd()

    wait_for("the zone of the label", lambda: operator.has_zone(3, "machine"))
    operator.run("""kubectl patch configmap tetrarch-settings -p '{"data": {"TETRARCH_ZONE": "north"}}'""")
    operator.run("kubectl delete pod tetrarch-2")
    wait_for("the configured zone", lambda: operator.has_zone(3, "north"))


if __name__ == "__main__":
    ARGUMENTS = argument_parser(__doc__).parse_args()
    isolate()
    run_test(test, ARGUMENTS)
