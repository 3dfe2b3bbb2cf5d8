#!/usr/bin/env python3
"""Runs the chart by docs/guides/kubernetes.md against a real API server and controller manager, with real nodes.

A cluster without values gets the other features, grows, loses a disk and shrinks, and keeps its keys and its secret. An
upgrade or a rollback that would stop members or lock out clients is refused. Releases of 0.6.0 are upgraded: an open
one gets TLS and tokens, and one with separate keys gives up its admin token. Needs `helm`, and what statefulset.py
needs.
"""

import argparse
import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / folder) for folder in ("kit", "etcd")]
from pod_network import HOST, isolate  # noqa: E402
from servers import OTHER_PORT, Servers, argument_parser, expect, require, run_test, wait_for  # noqa: E402
from statefulset import ROOT, Operator, printed  # noqa: E402

RELEASE_0_6_0 = "5fe59d0d"
SECRET = "tetrarch-cluster-secret"
KEY = "/v1/ns/default/keys/key-1"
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
    for heading in ("Backups", "Serve the etcd API", "Monitoring"):
        operator.follow(heading)
    wait_for("a backup", lambda: any("/my-bucket" in it and "Credential=the-id/" in it for it in requests))
    operator.check_etcd()
    monitor = json.loads(operator.run("kubectl get podmonitor tetrarch -o json"))["spec"]["podMetricsEndpoints"][0]
    credentials, name = monitor["authorization"]["credentials"], monitor["tlsConfig"]["serverName"]
    token = operator.kubelet.secret(credentials["name"])[credentials["key"]].decode().strip()
    address = operator.kubelet.address("tetrarch-0")
    ca = monitor["tlsConfig"]["ca"]["secret"]
    (operator.servers.directory / "scrape-ca.pem").write_bytes(operator.kubelet.secret(ca["name"])[ca["key"]])
    scrape = f"curl -fsS --noproxy '*' --cacert scrape-ca.pem --connect-to ::{address}: https://{name}:7101"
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


def start_over(operator: Operator) -> None:
    operator.run(
        """helm uninstall tetrarch --ignore-not-found; kubectl delete pod,secret --all; kubectl delete pvc --all
        rm -rf cluster cluster.secret"""
    )


def reinstall(operator: Operator, secret: dict[str, bytes]) -> None:
    """The uninstalled cluster continues only with its own secret."""
    expect("the secret after all upgrades and the uninstallation", operator.kubelet.secret(SECRET), secret)
    install = "helm install tetrarch chart --set image.repository=any,nodes=4,nodeIdOffset=100 --wait"
    refusal = operator.run(f"kubectl delete secret {SECRET}; ! {install}")
    operator.run(refusal.split("`")[1])
    operator.run(install)
    expect("the restored secret", operator.kubelet.secret(SECRET), secret)
    operator.check(4, [1, 3, 4, 102])
    operator.run("helm uninstall tetrarch")


def secure_an_open_release(operator: Operator) -> None:
    start_over(operator)
    operator.run("helm install tetrarch released --set image.repository=any --wait")
    operator.write_keys()
    for upgrade in (UPGRADE, "helm upgrade tetrarch chart --set image.repository=any"):
        expect_refusal(operator, upgrade, "--set insecure=true")
    notes = operator.run(f"{UPGRADE} --wait --set insecure=true")
    expect(f"a warning in {notes}", "can read and write all keys" in notes, True)
    first_round, second_round = printed("Secure an open cluster")[0].splitlines()
    expect_refusal(operator, second_round, "would lock out")

    notes = operator.run(first_round)
    operator.run("".join(line for line in notes.splitlines(keepends=True) if "cluster.secret" in line))
    expect("a read of an old client", operator.kubelet.request("tetrarch-0", "GET", KEY, 30), (200, "key-1"))
    new_client = "curl -fsS --noproxy '*' --cacert cluster/ca.pem --oauth2-bearer $(cat cluster/admin.token)"
    read = f"{new_client} https://tetrarch.default.svc:7101{KEY} --connect-to"
    expect("a read of a new client", operator.run(f"{read} ::{operator.kubelet.address('tetrarch-0')}:"), "key-1")

    operator.run(second_round)
    expect("a read without a token", operator.kubelet.request("tetrarch-0", "GET", KEY, 30)[0], 401)
    expect("a read of a new client", operator.run(f"{read} ::{operator.kubelet.address('tetrarch-0')}:"), "key-1")
    operator.check(3, [1, 2, 3])


def install_with_separate_keys(operator: Operator) -> None:
    start_over(operator)
    functions = printed("Separate keys")[0].partition("tetrarch cert ca")[0]
    (operator.servers.directory / "functions.sh").write_text(functions)
    operator.follow("Separate keys")
    operator.write_keys()
    operator.check(3, [1, 2, 3])
    expect("pods with the admin token", pods_with_admin_token(operator), [])
    # A rollback runs the hook.
    operator.run(f"{UPGRADE} && helm rollback tetrarch 1")


def upgrade_a_release_with_keys(operator: Operator) -> None:
    """It has TLS alone at first, then gets tokens, and at last gives up the admin token."""
    start_over(operator)
    operator.run(
        """kubectl create secret generic tetrarch --from-file=secret --from-file=admin.token
        helm install tetrarch released --set image.repository=any,tls.enabled=true --wait"""
    )
    operator.write_keys()
    expect_refusal(operator, UPGRADE, "set tokens.enabled=true, or set insecure=true")
    operator.run("helm upgrade tetrarch released --reuse-values --wait --set tokens.enabled=true")
    expect_refusal(operator, "helm upgrade tetrarch chart --set image.repository=any", "keep your values of tls")
    notes = operator.run(f"{UPGRADE} --wait")
    expect(f"a warning in {notes}", "Every node can read the admin token" in notes, True)
    expect("a read with the pod's token", operator.run("kubectl exec tetrarch-1 -- tetrarch kv get key-1"), "key-1")
    expect("pods with the admin token", len(pods_with_admin_token(operator)), 3)
    operator.run(
        f"""kubectl create secret generic tetrarch-admin --from-file=admin.token
        {UPGRADE} --wait --set-string tokens.adminSha256="$(sha256sum <admin.token | cut -c-64)"
        kubectl create secret generic tetrarch --from-file=secret --dry-run=client -o yaml | kubectl replace -f -"""
    )
    operator.kubelet.update_secrets()
    expect("pods with the admin token", pods_with_admin_token(operator), [])
    operator.check(3, [1, 2, 3])


def operate_a_cluster(operator: Operator) -> None:
    operator.follow("Install with Helm")
    operator.follow("Connect")
    secret = operator.kubelet.secret(SECRET)
    operator.write_keys()
    operator.check(3, [1, 2, 3])
    enable_features(operator)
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
    reinstall(operator, secret)
    install = "! helm install tetrarch chart --set image.repository=any 2>&1"
    refusal = operator.run(install)
    expect(f"a smaller installation is refused in {refusal}", "data-tetrarch-3 exists" in refusal, True)
    operator.run("kubectl get pvc data-tetrarch-3 -o yaml | sed s/tetrarch-3/tetrarch-7/ | kubectl create -f -")
    refusal = operator.run(f"kubectl delete pvc data-tetrarch-3 && {install}")
    expect(f"a volume behind a gap is found in {refusal}", "data-tetrarch-7 exists" in refusal, True)


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    require("helm")
    operator = Operator(servers, arguments.binary)
    operator.kubelet.add_older_image("0.6.0", arguments.older)
    operator.run(f"cp -r '{ROOT}/src/packaging/chart' .")
    operator.run(f"git -C '{ROOT}' archive {RELEASE_0_6_0}:src/packaging/chart --prefix=released/ | tar -x")
    # This namespace does not exist yet while Helm renders the chart.
    operator.run("helm install -n new --create-namespace tetrarch chart --set image.repository=any")
    operator.run(f"kubectl -n new get secret {SECRET}")
    for scenario in operate_a_cluster, secure_an_open_release, install_with_separate_keys, upgrade_a_release_with_keys:
        print(f"== {scenario.__name__}", flush=True)
        scenario(operator)


if __name__ == "__main__":
    PARSER = argument_parser(__doc__)
    PARSER.add_argument("older", help="the binary of release 0.6.0")
    ARGUMENTS = PARSER.parse_args()
    isolate()
    run_test(test, ARGUMENTS)
