#!/usr/bin/env python3
"""Runs the pods of the Helm chart through the faults that Kubernetes brings, with the commands of the guides.

Each pod has its own address, names from DNS and a read-only root, and runs as a user that the platform assigns. A
cluster is installed with an id offset. Another one has no values, and meets a killed pod, a silent name server and
the loss of three of five volumes. It is then recovered from the volume of its last pod.

Needs what tests/packages/helm.py needs.
"""

import argparse
import select
import signal
import sys
from pathlib import Path

sys.path[:0] = [str(Path(__file__).resolve().parents[1] / folder) for folder in ("kit", "etcd")]

from containers import ASSIGNED_IDS  # noqa: E402
from pod_network import isolate  # noqa: E402
from servers import Servers, argument_parser, expect, kill, require, run_test  # noqa: E402
from statefulset import ROOT, Operator, printed  # noqa: E402

FOUNDERS = ["tetrarch-0", "tetrarch-1", "tetrarch-2"]
KEY = "/v1/ns/default/keys/key-1"


def wait_until_ready(operator: Operator, pods: list[str]) -> None:
    operator.kubelet.wait_for(f"{pods} to be ready", lambda: set(pods) <= set(operator.kubelet.ready()))


def install_with_an_offset(operator: Operator) -> None:
    """Helm refuses the values. Where only their objects are applied, the pods name the cause, and its remedy works."""
    kubelet = operator.kubelet
    refusal = operator.run("! helm install tetrarch chart --set image.repository=any,nodeIdOffset=100")
    expect(f"the remedy in {refusal}", "set nodeIdOffset=0" in refusal, True)
    render = "helm template tetrarch chart --no-hooks --set image.repository=any"
    operator.run("".join(printed("Install with the manifest")).partition("sed ")[0])
    operator.run(f"{render},nodeIdOffset=100 | kubectl apply -f -")

    def pods_name_the_offset() -> bool:
        return [pod for pod in kubelet.running() if "nodeIdOffset" in kubelet.containers[pod].readiness] == FOUNDERS

    kubelet.wait_for("/readyz to name the offset", pods_name_the_offset)
    operator.run(f"{render},nodeIdOffset=0 | kubectl apply -f - && kubectl delete pod -l app=tetrarch")
    wait_until_ready(operator, FOUNDERS)
    operator.write_keys()
    operator.check(3, [1, 2, 3])
    operator.run(f"{render} | kubectl delete --cascade=foreground -f - && kubectl delete pvc -l app=tetrarch")
    operator.run("kubectl delete secret tetrarch-cluster-secret")


def install_without_values(operator: Operator) -> None:
    """From its start on, no pod serves a request without a token."""
    kubelet = operator.kubelet
    operator.run("".join(printed("Install with Helm")).split(" --wait")[0])
    statuses = set()

    def pods_are_ready() -> bool:
        statuses.update(kubelet.request(pod, "PUT", KEY, 2)[0] for pod in kubelet.running())
        return kubelet.ready() == FOUNDERS

    kubelet.wait_for("the installation", pods_are_ready)
    expect("statuses without a token, other than no response and 503", statuses - {0, 503}, {401})
    for pod in FOUNDERS:
        process = Path(f"/proc/{kubelet.containers[pod].process.pid}")
        expect(f"the user of {pod}", f"Uid:\t{ASSIGNED_IDS['runAsUser']}\t" in (process / "status").read_text(), True)
        expect(f"the root of {pod} is read-only", " / ro," in (process / "mountinfo").read_text(), True)
    operator.write_keys()
    operator.check(3, [1, 2, 3])


def replace_pod(operator: Operator, pod: str) -> None:
    """Kills a pod, and waits until its successor is ready at another address."""
    kubelet = operator.kubelet
    address = kubelet.address(pod)
    kill(kubelet.containers[pod].process)
    operator.run(f"kubectl delete pod {pod}")
    wait_until_ready(operator, [pod])
    expect(f"{pod} has a new address", kubelet.address(pod) != address, True)


def kill_pods(operator: Operator) -> None:
    for pod in FOUNDERS:
        replace_pod(operator, pod)
    operator.check(3, [1, 2, 3])


def silence_the_first_name_server(operator: Operator) -> None:
    """Two of three pods get each answer only from the second name server, after 5 s. A quorum needs one of them."""
    network = operator.kubelet.network
    silent_server = network.add_silent_name_server()
    for pod in FOUNDERS[1:]:
        replace_pod(operator, pod)
    expect("the silent name server has queries", select.select([silent_server], [], [], 0)[0], [silent_server])
    operator.write_keys()
    operator.check(3, [1, 2, 3])
    network.name_servers.pop(0)
    for pod in FOUNDERS[1:]:
        replace_pod(operator, pod)


def lose_three_of_five_volumes(operator: Operator) -> None:
    """The founders create no second cluster, also not after a restart at which no old member answers."""
    kubelet = operator.kubelet
    operator.follow("Scale up")
    operator.run("admin cluster set --replicas 5 --timeout 60s")
    kubelet.wait_for("five replicas", lambda: all(len(group["voters"]) == 5 for group in operator.status()["groups"]))
    operator.check(5, [1, 2, 3, 4, 5])
    for pod in FOUNDERS:
        kubelet.lose_disk(pod)
    kubelet.started.clear()
    claims = " ".join(f"data-{pod}" for pod in FOUNDERS)
    operator.run(f"kubectl delete pvc --wait=false {claims} && kubectl delete pod {' '.join(FOUNDERS)}")
    kubelet.wait_for("the founders to start", lambda: sorted(kubelet.started) == FOUNDERS)

    def first_pod_has_exited() -> bool:
        expect("ready pods with an empty volume", sorted(set(FOUNDERS) & set(kubelet.ready())), [])
        return "tetrarch-0" not in kubelet.running()

    kubelet.wait_for("the first pod to be refused", first_pod_has_exited)
    # While the old members are paused, the founders reach each other first, as they may by chance at any restart.
    old_members = [kubelet.containers[pod].process for pod in ("tetrarch-3", "tetrarch-4")]
    for process in old_members:
        process.send_signal(signal.SIGSTOP)
    for pod in FOUNDERS:
        kubelet.restart(pod)
    kubelet.wait_for("the first pod to exit again", first_pod_has_exited)
    log = (operator.servers.directory / "tetrarch-0.log").read_text().splitlines()
    expect(f"the reason in {log[-3:]}", "creates no cluster" in "".join(log[-3:]), True)
    for process in old_members:
        process.send_signal(signal.SIGCONT)


def recover_from_the_last_volume(operator: Operator) -> None:
    operator.kubelet.take_snapshot("tetrarch-4", "tetrarch-2")
    operator.variables |= {"MISSING": "0 1", "NODES": "5", "OFFSET": "200"}
    job = ROOT / "src/packaging/kubernetes-recover.yaml"
    operator.run(f"grep -Ev '(runAsUser|runAsGroup|fsGroup):' '{job}' >{job.name}")
    operator.follow("Recover from volume snapshots")
    operator.check(5, [1, 202, 203, 204, 205])
    expect("a read without a token", operator.kubelet.request("tetrarch-0", "GET", KEY, 30)[0], 401)


def test(servers: Servers, arguments: argparse.Namespace) -> None:
    require("helm")
    operator = Operator(servers, arguments.binary)
    operator.run(f"cp -r '{ROOT}/src/packaging/chart' .")
    operator.run("sed -i '/^platformAssignsIds/s/false/true/' chart/values.yaml")
    for scenario in (
        install_with_an_offset,
        install_without_values,
        kill_pods,
        silence_the_first_name_server,
        lose_three_of_five_volumes,
        recover_from_the_last_volume,
    ):
        print(f"== {scenario.__name__}", flush=True)
        scenario(operator)


if __name__ == "__main__":
    ARGUMENTS = argument_parser(__doc__).parse_args()
    isolate()
    run_test(test, ARGUMENTS)
