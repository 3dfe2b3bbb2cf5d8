#!/usr/bin/env python3
"""Runs the commands of docs/guides/helm.md against a real API server and controller manager, with real nodes.

The cluster has TLS and tokens. It gets the other features, grows, loses a disk and shrinks, and keeps its keys. An
upgrade or a rollback that would stop members is refused. A release of the chart of 0.5.0 is upgraded, and gives up
its admin token. Needs `helm`, and what statefulset.py needs.
"""

import argparse
import json
import sys
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / folder) for folder in ("kit", "etcd")]
from kubelet import ETCD_PORT, connect  # noqa: E402
from pod_network import HOST, isolate  # noqa: E402
from servers import OTHER_PORT, Servers, argument_parser, expect, require, run_test, wait_for  # noqa: E402
from statefulset import ROOT, Operator  # noqa: E402

RELEASE_0_5_0 = "44d17c26"
BUCKET_PORT = OTHER_PORT + 1
UPGRADE = "helm upgrade tetrarch chart --reuse-values"


def define_kind(operator: Operator, kind: str) -> None:
    """Defines a kind of the Prometheus Operator, without its schema."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    plural = f"{kind.lower()}s"
    spec = {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": {"kind": kind, "plural": plural}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    definition = {"metadata": {"name": f"{plural}.monitoring.coreos.com"}, "spec": spec | {"versions": versions}}
    operator.kubelet.api.must("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)


def start_bucket(servers: Servers) -> list[str]:
    """Starts an object store that refuses everything. Returns the list of the requests that it gets."""
    requests: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            requests.append(f"{self.path} {self.headers['Authorization']}")
            self.send_response_only(403)
            self.end_headers()

        do_HEAD = do_PUT = do_GET

    server = servers.cleanup.enter_context(ThreadingHTTPServer((HOST, BUCKET_PORT), Handler))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    servers.cleanup.callback(server.shutdown)
    return requests


def expect_refusal(operator: Operator, command: str, reason: str) -> None:
    """Runs a command that must fail without stopping a pod. Helm or its hook must give the reason."""
    running = operator.kubelet.running()
    operator.run("rm -f tetrarch-check-scale-*.log")
    output = operator.run(f"if {command}; then exit 1; fi; cat tetrarch-check-scale-*.log || true")
    expect(f"{command} says {reason!r} in {output}", reason in output, True)
    size = operator.run("kubectl get statefulset tetrarch -o jsonpath='{.spec.replicas}'")
    expect("the pods after a refusal", (int(size), operator.kubelet.running()), (len(running), running))


def enable_features(operator: Operator) -> None:
    requests = start_bucket(operator.servers)
    for kind in ("PodMonitor", "PrometheusRule"):
        define_kind(operator, kind)
    operator.variables |= {"AWS_ACCESS_KEY_ID": "the-id", "AWS_SECRET_ACCESS_KEY": "the-key"}
    operator.variables["AWS_ENDPOINT_URL"] = f"http://{HOST}:{BUCKET_PORT}"
    for heading in ("Backups", "etcd's API", "Monitoring"):
        operator.follow(heading)
    wait_for("a backup", lambda: any("/my-bucket" in it and "Credential=the-id/" in it for it in requests))
    token = (operator.servers.directory / "admin.token").read_text().strip()
    for headers, status in ({}, 400), ({"Authorization": token}, 200):
        with closing(connect(operator.kubelet.address("tetrarch-1"), ETCD_PORT, "HTTPS", 30)) as connection:
            connection.request("POST", "/v3/kv/put", '{"key": "YQ=="}', headers)
            expect("a put through etcd's API", connection.getresponse().status, status)
    monitor = json.loads(operator.run("kubectl get podmonitor tetrarch -o json"))["spec"]["podMetricsEndpoints"][0]
    credentials, name = monitor["authorization"]["credentials"], monitor["tlsConfig"]["serverName"]
    token = operator.kubelet.secret(credentials["name"])[credentials["key"]].decode().strip()
    address = operator.kubelet.address("tetrarch-0")
    scrape = f"curl -fsS --noproxy '*' --cacert secret/ca.pem --connect-to ::{address}: https://{name}:7101"
    expect("a scrape", "tetrarch_ready 1" in operator.run(f"{scrape}/metrics --oauth2-bearer {token}"), True)


def pods_with_admin_token(operator: Operator) -> list[str]:
    """Returns the pods whose node has the token in its variables, its arguments or a file that it mounts."""
    token = (operator.servers.directory / "admin.token").read_bytes()
    pods = []
    for pod in operator.kubelet.running():
        container = operator.kubelet.containers[pod]
        files = [Path(f"/proc/{container.process.pid}/{name}") for name in ("environ", "cmdline")]
        for path, source in container.sandbox.mounts.items():
            if path != "/data":
                files += [file for file in source.rglob("*") if file.is_file()]
        if any(token in file.read_bytes() for file in files):
            pods.append(pod)
    return pods


def upgrade_a_released_chart(operator: Operator) -> None:
    """Installs the chart of 0.5.0 with the Secret that it needs. The pods run the binary under test."""
    operator.run(
        f"""kubectl delete pvc -l app=tetrarch; kubectl delete secret tetrarch-admin
        git -C '{ROOT}' archive {RELEASE_0_5_0}:src/packaging/chart --prefix=released/ | tar -x
        rm -f secret/*.token; cp admin.token secret/; certify tetrarch-1 2; upload
        helm install tetrarch released --set image.repository=any,tls.enabled=true,tokens.enabled=true --wait"""
    )
    operator.write_keys()
    notes = operator.run(f"{UPGRADE} --wait")
    expect(f"a warning in {notes}", "Every node can read the admin token" in notes, True)
    expect("a read with the pod's token", operator.run("kubectl exec tetrarch-1 -- tetrarch kv get key-1"), "key-1")
    expect("pods with the admin token", len(pods_with_admin_token(operator)), 3)
    operator.follow("Take the admin token from the nodes")
    operator.kubelet.update_secrets()
    expect("pods with the admin token", pods_with_admin_token(operator), [])
    operator.check(3, [1, 2, 3])


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    require("helm")
    operator = Operator(servers, arguments.binary, "helm.md")
    operator.run(f"cp -r '{ROOT}/src/packaging/chart' .")

    operator.follow("With TLS and tokens")
    operator.write_keys()
    operator.check(3, [1, 2, 3])
    enable_features(operator)
    expect("pods with the admin token", pods_with_admin_token(operator), [])
    three_nodes = json.loads(operator.run("helm status tetrarch -o json"))["version"]

    operator.follow("Scale up")
    operator.check(5, [1, 2, 3, 4, 5])
    expect("pods started to scale up", sorted(operator.kubelet.started), ["tetrarch-3", "tetrarch-4"])
    expect_refusal(operator, f"{UPGRADE} --set nodes=3", "node 4 (")
    expect_refusal(operator, f"helm rollback tetrarch {three_nodes}", "node 5 (")
    operator.follow("After a refused rollback")
    expect_refusal(operator, f"{UPGRADE} --set nodes=0", "only for `helm template`")
    expect_refusal(operator, f"{UPGRADE} --set node=3", "'node' not allowed")

    operator.follow("Scale down")
    operator.check(4, [1, 2, 3, 4])

    operator.kubelet.lose_disk("tetrarch-1")
    operator.follow("Replace a lost disk")
    operator.check(4, [1, 3, 4, 102])
    expect("pods started for the lost disk", operator.kubelet.started, ["tetrarch-1"])

    operator.run("helm uninstall tetrarch")
    install = "! helm install tetrarch chart --set image.repository=any 2>&1"
    refusal = operator.run(install)
    expect(f"a smaller installation is refused in {refusal}", "data-tetrarch-3 exists" in refusal, True)
    operator.run("kubectl get pvc data-tetrarch-3 -o yaml | sed s/tetrarch-3/tetrarch-7/ | kubectl create -f -")
    refusal = operator.run(f"kubectl delete pvc data-tetrarch-3 && {install}")
    expect(f"a volume behind a gap is found in {refusal}", "data-tetrarch-7 exists" in refusal, True)

    upgrade_a_released_chart(operator)


if __name__ == "__main__":
    ARGUMENTS = argument_parser(__doc__).parse_args()
    isolate()
    run_test(test, ARGUMENTS)
