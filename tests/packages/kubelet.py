"""A stand-in for scheduler, kubelet and volume driver, which runs the pods that a real API server has.

Volumes and their snapshots are directories. A container that has ended is started again only by `restart`.
"""

import base64
import http.client
import json
import os
import re
import shutil
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from containers import Sandbox, apply_fs_group, build_image, ids
from kubernetes import ApiServer
from pod_network import PodNetwork
from servers import NETWORK_ERRORS, Json, Servers, expect, kill, wait_for

OBJECTS = "/api/v1/namespaces/default"
PORT = 7101
ETCD_PORT = 2379
WAIT_SECONDS = 400


def expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)


def is_job(pod: Json) -> bool:
    return bool(pod["spec"]["restartPolicy"] == "Never")


def host_name(pod: Json) -> str:
    return f"{pod['metadata']['name']}.{pod['spec'].get('subdomain', 'none')}"


def connect(address: str, port: int, scheme: str, timeout: float) -> http.client.HTTPConnection:
    """As the probes of a kubelet, it verifies no certificate."""
    if scheme == "HTTP":
        return http.client.HTTPConnection(address, port, timeout=timeout)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return http.client.HTTPSConnection(address, port, timeout=timeout, context=context)


@dataclass
class Container:
    sandbox: Sandbox
    process: subprocess.Popen[bytes]
    is_stopping: bool = False
    is_ready: bool = False
    # The last response to the readiness probe.
    readiness: str = ""

    def is_running(self) -> bool:
        return self.process.poll() is None


class Kubelet:
    """Runs the pods of the namespace `default`."""

    def __init__(self, servers: Servers, api: ApiServer, binary: str) -> None:
        self.servers = servers
        self.api = api
        self.network = PodNetwork(servers.cleanup)
        # By the name of the pod.
        self.containers: dict[str, Container] = {}
        self.started: list[str] = []
        self.image = servers.directory / "image"
        build_image(self.image, binary)
        # The images that have another binary, by their tags.
        self.older_images: dict[str, Path] = {}

    def add_older_image(self, tag: str, binary: str) -> None:
        self.older_images[tag] = self.servers.directory / f"image-{tag}"
        build_image(self.older_images[tag], binary)

    def find(self, kind: str, name: str) -> Json:
        """Returns an object, which is empty if it does not exist."""
        status, text = self.api.send("GET", f"{OBJECTS}/{kind}/{name}")
        return {} if status == 404 else dict(json.loads(text))

    def secret(self, name: str) -> dict[str, bytes]:
        return {key: base64.b64decode(value) for key, value in self.find("secrets", name).get("data", {}).items()}

    def environment(self, pod: Json) -> dict[str, str]:
        """Returns the variables of a pod by the rules of Kubernetes."""
        container = pod["spec"]["containers"][0]
        variables: dict[str, str] = {}
        for source in container.get("envFrom", []):
            if "secretRef" in source:
                variables |= {key: value.decode() for key, value in self.secret(source["secretRef"]["name"]).items()}
            else:
                variables |= self.find("configmaps", source["configMapRef"]["name"]).get("data", {})
        fields = {"metadata.name": pod["metadata"]["name"], "metadata.namespace": pod["metadata"]["namespace"]}
        fields["metadata.labels['topology.kubernetes.io/zone']"] = "machine"
        for entry in container.get("env", []):
            value = entry["value"] if "value" in entry else fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[entry["name"]] = expand(value, variables)
        return variables

    def claimed_volume(self, name: str) -> Path | None:
        """Returns None while the claim cannot be bound."""
        claim = self.find("persistentvolumeclaims", name)
        if not claim or "deletionTimestamp" in claim["metadata"]:
            return None
        volume: Path = self.servers.directory / claim["metadata"]["uid"]
        source = claim["spec"].get("dataSource")
        if source and not volume.exists():
            snapshot = self.servers.directory / f"snapshot-{source['name']}"
            if not snapshot.exists():
                return None
            subprocess.run(["cp", "-a", snapshot, volume], check=True)
        (volume / "lost+found").mkdir(mode=0o700, parents=True, exist_ok=True)
        return volume

    def volume(self, pod: Json, spec: Json) -> Path | None:
        """Returns the directory of a volume, or None if the pod must wait for it."""
        group = ids(pod)["fsGroup"]
        if "persistentVolumeClaim" in spec:
            claimed = self.claimed_volume(spec["persistentVolumeClaim"]["claimName"])
            if claimed:
                apply_fs_group(claimed, group)
            return claimed
        directory: Path = self.servers.directory / f"{pod['metadata']['uid']}-{spec['name']}"
        directory.mkdir(exist_ok=True)
        apply_fs_group(directory, group)
        if "secret" in spec:
            files = self.secret(spec["secret"]["secretName"])
            if not files and not spec["secret"].get("optional"):
                return None
            if "items" in spec["secret"]:
                files = {item["path"]: files[item["key"]] for item in spec["secret"]["items"]}
            for file in directory.iterdir():
                if file.name not in files:
                    file.unlink()
            for name, content in files.items():
                (directory / name).write_bytes(content)
                (directory / name).chmod(spec["secret"]["defaultMode"])
                os.chown(directory / name, 0, group)
        return directory

    def update_secrets(self) -> None:
        """Gives running pods the present content of their Secrets, as a kubelet does from time to time."""
        for container in self.containers.values():
            for spec in container.sandbox.pod["spec"]["volumes"]:
                if "secret" in spec:
                    self.volume(container.sandbox.pod, spec)

    def start(self, pod: Json) -> None:
        name = pod["metadata"]["name"]
        volumes = {spec["name"]: spec for spec in pod["spec"]["volumes"]}
        mounts = {"/etc/resolv.conf": self.servers.directory / f"{pod['metadata']['uid']}-resolv.conf"}
        mounts["/etc/resolv.conf"].write_text(self.network.resolv_conf())
        for mount in pod["spec"]["containers"][0]["volumeMounts"]:
            volume = self.volume(pod, volumes[mount["name"]])
            if not volume:
                return
            mounts[mount["mountPath"]] = volume
        binding = {"metadata": {"name": name}, "target": {"name": "machine"}}
        self.api.must("POST", f"{OBJECTS}/pods/{name}/binding", binding)
        image = self.older_images.get(pod["spec"]["containers"][0]["image"].rpartition(":")[2], self.image)
        sandbox = Sandbox(pod, image, self.network.attach(host_name(pod)), self.environment(pod), mounts)
        (self.servers.directory / f"{name}.exec").write_text(sandbox.exec_script())
        self.run(sandbox)
        if not is_job(pod):
            self.started.append(name)

    def run(self, sandbox: Sandbox) -> None:
        name = sandbox.pod["metadata"]["name"]
        arguments = [expand(argument, sandbox.variables) for argument in sandbox.pod["spec"]["containers"][0]["args"]]
        self.containers[name] = Container(sandbox, self.servers.start(name, sandbox.command() + arguments))

    def restart(self, pod: str) -> None:
        """Starts the container again, at the same address."""
        kill(self.containers[pod].process)
        self.run(self.containers[pod].sandbox)

    def request(self, pod: str, method: str, path: str, timeout: float) -> tuple[int, str]:
        """Sends a request without a token. The status is 0 if no response arrives."""
        sandbox = self.containers[pod].sandbox
        scheme = sandbox.pod["spec"]["containers"][0]["readinessProbe"]["httpGet"]["scheme"]
        try:
            with closing(connect(sandbox.address, PORT, scheme, timeout)) as connection:
                connection.request(method, path)
                response = connection.getresponse()
                return response.status, response.read().decode().strip()
        except NETWORK_ERRORS as error:
            return 0, repr(error)

    def report(self, pod: Json, container: Container) -> None:
        name = pod["metadata"]["name"]
        if is_job(pod):
            if not container.is_running() and pod["status"]["phase"] == "Pending":
                pod["status"]["phase"] = "Failed" if container.process.returncode else "Succeeded"
                self.api.send("PUT", f"{OBJECTS}/pods/{name}/status", pod)
            return
        probe = pod["spec"]["containers"][0]["readinessProbe"]
        status, container.readiness = self.request(name, "GET", probe["httpGet"]["path"], probe["timeoutSeconds"])
        container.is_ready = status == 200
        ready = {"type": "Ready", "status": str(container.is_ready)}
        if not any(ready.items() <= known.items() for known in pod["status"].get("conditions", [])):
            print(f"{name}: {container.readiness}", flush=True)
            ready["lastTransitionTime"] = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            pod["status"] |= {"phase": "Running", "conditions": [ready]}
            # After a conflict, the next step reports again.
            self.api.send("PUT", f"{OBJECTS}/pods/{name}/status", pod)

    def stop(self, pod: Json, container: Container) -> None:
        if not container.is_running():
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}}
            # The API server deletes a finished pod by itself.
            status, text = self.api.send("DELETE", f"{OBJECTS}/pods/{pod['metadata']['name']}", options)
            expect(f"the pod is deleted in {status} {text!r}", status in (200, 404), True)
        elif not container.is_stopping:
            container.is_stopping = True
            container.process.terminate()

    def step(self) -> None:
        pods = self.api.must("GET", f"{OBJECTS}/pods")["items"]
        uids = [pod["metadata"]["uid"] for pod in pods]
        for name, deleted in list(self.containers.items()):
            if deleted.sandbox.pod["metadata"]["uid"] not in uids:
                kill(deleted.process)
                self.network.detach(host_name(deleted.sandbox.pod))
                del self.containers[name]
        for pod in pods:
            container = self.containers.get(pod["metadata"]["name"])
            if not container:
                self.start(pod)
            elif "deletionTimestamp" in pod["metadata"]:
                self.stop(pod, container)
            else:
                self.report(pod, container)

    def wait_for(self, what: str, is_done: Callable[[], object]) -> None:
        def step_and_check() -> object:
            self.step()
            return is_done()

        wait_for(what, step_and_check, WAIT_SECONDS)

    def address(self, pod: str) -> str:
        return self.containers[pod].sandbox.address

    def running(self) -> list[str]:
        return sorted(name for name, container in self.containers.items() if container.is_running())

    def ready(self) -> list[str]:
        return [name for name in self.running() if self.containers[name].is_ready]

    def lose_disk(self, pod: str) -> None:
        kill(self.containers[pod].process)
        shutil.rmtree(self.containers[pod].sandbox.mounts["/data"])

    def take_snapshot(self, pod: str, name: str) -> None:
        """Kills the container, and copies its volume."""
        kill(self.containers[pod].process)
        volume = self.containers[pod].sandbox.mounts["/data"]
        subprocess.run(["cp", "-a", volume, self.servers.directory / f"snapshot-{name}"], check=True)
