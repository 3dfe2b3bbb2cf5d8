#!/usr/bin/env python3
"""Runs the commands of docs/guides/kubernetes.md against a real API server and controller manager, with real nodes.

The cluster is created, loses a disk, grows, is updated, shrinks and enables etcd's API. Meanwhile it keeps its size and
its keys, and the replacement of the disk stops no other pod. A StatefulSet of release 0.2.0 keeps its size too.

A stand-in for scheduler and kubelet runs each pod as a process with its own host name. The names of the pods
lead to ports of 127.0.0.1, and their volumes are directories. Needs root, and `kube-apiserver` (1.34),
`kube-controller-manager`, `kubectl`, `jq` and `openssl` in PATH.
"""

import argparse
import base64
import http.client
import json
import os
import re
import shlex
import shutil
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from kubernetes import ApiServer, create_credentials
from servers import (
    BASE_PORT,
    NETWORK_ERRORS,
    OTHER_PORT,
    Cluster,
    Failure,
    Json,
    Servers,
    argument_parser,
    expect,
    kill,
    require,
    run_test,
    wait_for,
)

ROOT = Path(__file__).resolve().parents[2]
MANIFEST = "src/packaging/kubernetes.yaml"
RELEASE_0_2_0 = "c439987"
OBJECTS = "/api/v1/namespaces/default"
FIRST_POD_PORT = OTHER_PORT + 2
FIRST_ETCD_PORT = BASE_PORT + 20
KEYS = [f"key-{number}" for number in range(20)]
COMMANDS_SECONDS = 400
# `kubectl exec POD -- PROGRAM ...` needs a real kubelet.
SHELL = """
kubectl() {
  if [ "$1" = exec ]; then
    (. "$HOME/$2.env" && "$PROGRAM" "${@:5}")
  else
    command kubectl "$@"
  fi
}
"""


def port(pod: str) -> int:
    return FIRST_POD_PORT + int(pod.removeprefix("tetrarch-"))


def address(pod: str) -> str:
    return f"127.0.0.1:{port(pod)}"


def etcd_address(pod: str) -> str:
    return f"127.0.0.1:{FIRST_ETCD_PORT + int(pod.removeprefix('tetrarch-'))}"


def expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)


def printed(heading: str, guide: str = "kubernetes.md") -> str:
    """Returns the commands under a heading of a guide."""
    section = (ROOT / "docs/guides" / guide).read_text().split(f"# {heading}\n")[1]
    return section.split("```sh\n")[1].split("```")[0]


def is_job(pod: Json) -> bool:
    return bool(pod["spec"]["restartPolicy"] == "Never")


def connect(host: str, scheme: str, timeout: float) -> http.client.HTTPConnection:
    """As the probes of a kubelet, it verifies no certificate."""
    if scheme == "HTTP":
        return http.client.HTTPConnection(host, timeout=timeout)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return http.client.HTTPSConnection(host, timeout=timeout, context=context)


@dataclass
class Container:
    pod: str
    volume: Path | None
    process: subprocess.Popen[bytes]
    is_stopping: bool = False


class Kubelet:
    """Runs the pods of the namespace `default`. A container that has ended is not started again."""

    def __init__(self, servers: Servers, api: ApiServer, binary: str) -> None:
        self.servers = servers
        self.api = api
        self.binary = binary
        # By the uid of the pod.
        self.containers: dict[str, Container] = {}
        self.started: list[str] = []
        self.hosts = servers.directory / "hosts"
        self.hosts.write_text("".join(f"127.0.0.1 tetrarch-{number}.tetrarch-nodes\n" for number in range(5)))

    def as_host(self, name: str, *command: str) -> list[str]:
        """Returns a command that runs with this host name, and resolves the names of the pods."""
        script = 'hostname "$0" && mount --bind "$1" /etc/hosts && shift && exec "$@"'
        return ["unshare", "--uts", "--mount", "sh", "-c", script, name, str(self.hosts), *command]

    def secret(self, name: str) -> dict[str, bytes]:
        status, text = self.api.send("GET", f"{OBJECTS}/secrets/{name}")
        data = {} if status == 404 else json.loads(text)["data"]
        return {key: base64.b64decode(value) for key, value in data.items()}

    def mount_secret(self, pod: Json) -> Path:
        """Returns the directory that stands for /etc/tetrarch."""
        directory: Path = self.servers.directory / f"{pod['metadata']['uid']}-secret"
        directory.mkdir(exist_ok=True)
        source = next(volume["secret"] for volume in pod["spec"]["volumes"] if "secret" in volume)
        for name, content in self.secret(source["secretName"]).items():
            (directory / name).write_bytes(content)
            (directory / name).chmod(source["defaultMode"])
        return directory

    def environment(self, pod: Json) -> dict[str, str]:
        """Returns the variables of a pod by the rules of Kubernetes, with addresses and files of this machine."""
        name, container = pod["metadata"]["name"], pod["spec"]["containers"][0]
        variables: dict[str, str] = {}
        for source in container.get("envFrom", []):
            if "secretRef" in source:
                variables |= {key: value.decode() for key, value in self.secret(source["secretRef"]["name"]).items()}
                continue
            path = f"{OBJECTS}/configmaps/{source['configMapRef']['name']}"
            if not source["configMapRef"].get("optional") or self.api.send("GET", path)[0] != 404:
                variables |= self.api.must("GET", path)["data"]
        fields = {"metadata.name": name, "metadata.labels['topology.kubernetes.io/zone']": "machine"}
        for entry in container["env"]:
            value = entry["value"] if "value" in entry else fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[entry["name"]] = expand(value, variables)
        secret = str(self.mount_secret(pod))
        for key, value in variables.items():
            value = re.sub(r"(tetrarch-\d+)(\.tetrarch-nodes):7101", lambda f: f"{f[1]}{f[2]}:{port(f[1])}", value)
            value = re.sub(r"\[::\]:2379", lambda _: etcd_address(name), value)
            variables[key] = value.replace("/etc/tetrarch", secret)
        return variables

    def start(self, pod: Json) -> None:
        name, variables, volume = pod["metadata"]["name"], self.environment(pod), None
        if not is_job(pod):
            status, text = self.api.send("GET", f"{OBJECTS}/persistentvolumeclaims/data-{name}")
            claim = json.loads(text)["metadata"]
            if status != 200 or "deletionTimestamp" in claim:
                return
            volume = self.servers.directory / claim["uid"]
            volume.mkdir(exist_ok=True)
            variables |= {"TETRARCH_LISTEN": address(name), "TETRARCH_DATA_DIR": str(volume)}
            exported = ({"TETRARCH_ENDPOINTS": address(name)} | variables).items()
            lines = [f"export {key}={shlex.quote(value)}\n" for key, value in exported]
            (self.servers.directory / f"{name}.env").write_text("".join(lines))
            self.started.append(name)
        binding = {"metadata": {"name": name}, "target": {"name": "machine"}}
        self.api.must("POST", f"{OBJECTS}/pods/{name}/binding", binding)
        command = self.as_host(name, self.binary)
        command += [expand(argument, variables) for argument in pod["spec"]["containers"][0]["args"]]
        process = self.servers.start(name, command, env=variables | {"PATH": os.environ["PATH"]})
        self.containers[pod["metadata"]["uid"]] = Container(name, volume, process)

    def report(self, pod: Json, container: Container) -> None:
        if is_job(pod):
            if container.process.poll() is not None and pod["status"]["phase"] == "Pending":
                pod["status"]["phase"] = "Failed" if container.process.returncode else "Succeeded"
                self.api.send("PUT", f"{OBJECTS}/pods/{container.pod}/status", pod)
            return
        probe = pod["spec"]["containers"][0]["readinessProbe"]["httpGet"]
        try:
            with closing(connect(address(container.pod), probe["scheme"], 2)) as connection:
                connection.request("GET", probe["path"])
                response = connection.getresponse()
                is_ready, answer = response.status == 200, response.read().decode().strip()
        except NETWORK_ERRORS as error:
            is_ready, answer = False, repr(error)
        ready = {"type": "Ready", "status": str(is_ready)}
        if not any(ready.items() <= known.items() for known in pod["status"].get("conditions", [])):
            print(f"{container.pod}: {answer}", flush=True)
            ready["lastTransitionTime"] = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            pod["status"] |= {"phase": "Running", "conditions": [ready]}
            # After a conflict, the next step reports again.
            self.api.send("PUT", f"{OBJECTS}/pods/{container.pod}/status", pod)

    def step(self) -> None:
        for pod in self.api.must("GET", f"{OBJECTS}/pods")["items"]:
            uid = pod["metadata"]["uid"]
            container = self.containers.get(uid)
            if not container:
                self.start(pod)
            elif "deletionTimestamp" not in pod["metadata"]:
                self.report(pod, container)
            elif container.process.poll() is not None:
                options = {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
                # The API server deletes a finished pod by itself.
                status, text = self.api.send("DELETE", f"{OBJECTS}/pods/{container.pod}", options)
                expect(f"the pod is deleted in {status} {text!r}", status in (200, 404), True)
            elif not container.is_stopping:
                container.is_stopping = True
                container.process.terminate()

    def wait_for(self, what: str, is_done: Callable[[], object]) -> None:
        def step_and_check() -> object:
            self.step()
            return is_done()

        wait_for(what, step_and_check, COMMANDS_SECONDS)

    def running(self) -> list[str]:
        return sorted(c.pod for c in self.containers.values() if c.process.poll() is None)

    def lose_disk(self, pod: str) -> None:
        container = next(c for c in self.containers.values() if c.pod == pod and c.process.poll() is None)
        assert container.volume
        kill(container.process)
        shutil.rmtree(container.volume)


class Operator:
    """Types commands, while the kubelet works."""

    def __init__(self, servers: Servers, kubelet: Kubelet, kubeconfig: Path, guide: str = "kubernetes.md") -> None:
        self.guide = guide
        self.servers = servers
        self.kubelet = kubelet
        self.variables = {
            "PATH": f"{Path(kubelet.binary).parent}:{os.environ['PATH']}",
            "HOME": str(servers.directory),
            "KUBECONFIG": str(kubeconfig),
            "PROGRAM": kubelet.binary,
            "REGISTRY": "registry.example/team",
        }

    def run(self, commands: str) -> str:
        """Returns the output of commands that must succeed."""
        log = self.servers.directory / "commands.log"
        log.write_text("")
        command = self.kubelet.as_host("operator", "bash", "-e", "-o", "pipefail", "-c", SHELL + commands)
        process = self.servers.start("commands", command, cwd=self.servers.directory, env=self.variables)
        self.kubelet.wait_for(commands, lambda: process.poll() is not None)
        if process.returncode != 0:
            raise Failure(f"{commands}\n{log.read_text()}")
        return log.read_text()

    def follow(self, heading: str) -> None:
        self.kubelet.started.clear()
        print(f"== {heading}\n{self.run(printed(heading, self.guide))}", flush=True)

    def status(self) -> Json:
        return dict(json.loads(self.run("kubectl exec tetrarch-0 -- tetrarch cluster status --json")))

    def states(self) -> dict[int, str]:
        return {node["id"]: node["state"] for node in self.status()["nodes"] if node["state"] != "removed"}

    def has_zone(self, node: int, zone: str) -> bool:
        nodes = (self.status().get("placement") or {}).get("nodes", [])
        return any((known["id"], known.get("zone")) == (node, zone) for known in nodes)

    def check(self, pods: int, active: list[int]) -> None:
        """Waits until exactly these nodes are members, and reads all keys."""
        wanted = dict.fromkeys(active, "active")
        wait_for(f"the nodes {active}", lambda: self.states() == wanted)
        expect("running pods", self.kubelet.running(), [f"tetrarch-{number}" for number in range(pods)])
        read = self.run(f"for key in {' '.join(KEYS)}; do kubectl exec tetrarch-1 -- tetrarch kv get $key; done")
        expect("values", read, "".join(KEYS))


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


def upgrade_keeps_the_size(operator: Operator) -> None:
    """Applies the manifest over that of release 0.2.0, in a namespace whose pods do not run."""
    size = operator.run(
        f"""{{
        kubectl create namespace older
        kubectl config set-context --current --namespace=older
        git -C '{ROOT}' show {RELEASE_0_2_0}:{MANIFEST} | kubectl apply -f -
        kubectl scale statefulset tetrarch --replicas=5
        {printed("Kubernetes", "upgrading.md")}
        kubectl apply -f kubernetes.yaml
        kubectl apply -f kubernetes.yaml
        }} >upgrade.log 2>&1
        kubectl get statefulset tetrarch -o jsonpath='{{.spec.replicas}} {{..env[?(@.name=="TETRARCH_NODE")].value}}'"""
    )
    expect("size and ids after the upgrade", size, "5 from-hostname+$(NODE_ID_OFFSET)")


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    require("kube-apiserver", "kube-controller-manager", "kubectl", "openssl")
    if os.geteuid() != 0:
        raise Failure("the host names of the pods need root")
    api, kubeconfig = start_control_plane(servers, arguments.binary)
    kubelet = Kubelet(servers, api, arguments.binary)
    operator = Operator(servers, kubelet, kubeconfig)
    shutil.copy(ROOT / MANIFEST, servers.directory)
    operator.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")

    operator.follow("Create a cluster")
    operator.run(f"for key in {' '.join(KEYS)}; do kubectl exec tetrarch-0 -- tetrarch kv put $key $key; done")
    operator.check(3, [1, 2, 3])

    kubelet.lose_disk("tetrarch-1")
    operator.follow("Replace a lost disk")
    operator.check(3, [1, 3, 102])
    expect("pods started for the lost disk", kubelet.started, ["tetrarch-1"])

    operator.follow("Scale up")
    operator.check(5, [1, 3, 102, 104, 105])

    operator.run("sed -i 's|tetrarch:0.6.0|tetrarch:next|' kubernetes.yaml")
    operator.follow("Update")
    expect("pods started for the update", kubelet.started, [f"tetrarch-{number}" for number in (4, 3, 2, 1, 0)])
    operator.check(5, [1, 3, 102, 104, 105])

    operator.follow("Scale down")
    operator.check(4, [1, 3, 102, 104])

    operator.follow("Serve the etcd API")
    operator.check(4, [1, 3, 102, 104])
    for pod in kubelet.running():
        with closing(http.client.HTTPConnection(etcd_address(pod), timeout=30)) as connection:
            connection.request("POST", "/v3/kv/put", '{"key": "YQ=="}')
            expect(f"a put at {pod}", connection.getresponse().status, 200)

    wait_for("the zone of the label", lambda: operator.has_zone(3, "machine"))
    operator.run("""kubectl patch configmap tetrarch-settings -p '{"data": {"TETRARCH_ZONE": "north"}}'""")
    operator.run("kubectl delete pod tetrarch-2")
    wait_for("the configured zone", lambda: operator.has_zone(3, "north"))
    upgrade_keeps_the_size(operator)


if __name__ == "__main__":
    run_test(test, argument_parser(__doc__).parse_args())
