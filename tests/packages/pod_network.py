"""The network of pods: a bridge, a network namespace with an address for each pod, and a name server.

`isolate` first moves the test into network and mount namespaces of its own, which have no route to the outside.
"""

import itertools
import os
import socket
import struct
import subprocess
import sys
import threading
from contextlib import ExitStack

from servers import Failure

DOMAIN = "default.svc.cluster.local"
# The address of the test itself, and of its name server.
HOST = "10.77.0.1"
SILENT_NAME_SERVER = "10.77.0.2"
FIRST_POD = 10
DNS_PORT = 53
DNS_HEADER_BYTES = 12
DNS_MESSAGE_BYTES_MAX = 512
TYPE_A = 1
FLAGS_FOUND = 0x8580
FLAGS_NO_SUCH_NAME = 0x8583
TTL_SECONDS = 5


def isolate() -> None:
    """Starts this program again in new namespaces, unless it runs in them."""
    if os.geteuid() != 0:
        sys.exit("FAILED: the namespaces of the pods need root")
    if "TETRARCH_TEST_ISOLATED" not in os.environ:
        os.environ["TETRARCH_TEST_ISOLATED"] = "1"
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv])
    shell("ip link set lo up && mkdir -p /run/netns && mount -t tmpfs tmpfs /run/netns")


def shell(script: str) -> None:
    result = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise Failure(f"{script}: {result.stderr}")


def dns_response(query: bytes, addresses: dict[str, str]) -> bytes:
    """Answers a query with one question. A known name has only an IPv4 address."""
    labels = []
    position = DNS_HEADER_BYTES
    while length := query[position]:
        labels.append(query[position + 1:position + 1 + length].decode())
        position += 1 + length
    (record_type,) = struct.unpack_from(">H", query, position + 1)
    question = query[DNS_HEADER_BYTES:position + 5]
    address = addresses.get(".".join(labels))
    answers = []
    if address and record_type == TYPE_A:
        pointer_to_question = 0xC000 + DNS_HEADER_BYTES
        record = struct.pack(">HHHIH", pointer_to_question, TYPE_A, 1, TTL_SECONDS, 4)
        answers.append(record + socket.inet_aton(address))
    flags = FLAGS_FOUND if address else FLAGS_NO_SUCH_NAME
    return query[:2] + struct.pack(">5H", flags, 1, len(answers), 0, 0) + question + b"".join(answers)


class PodNetwork:
    """Gives each pod an address that no pod had before. Its network namespace has the address as its name."""

    def __init__(self, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.numbers = itertools.count(FIRST_POD)
        # By fully qualified name.
        self.addresses: dict[str, str] = {}
        self.name_servers = [HOST]
        # Without an address of its own, a bridge takes that of a pod, and changes it when the pod ends.
        shell(f"ip link add pods address 02:00:00:00:00:01 up type bridge; ip address add {HOST}/24 dev pods")
        threading.Thread(target=self.serve_names, args=[self.listen(HOST)], daemon=True).start()

    def listen(self, address: str) -> socket.socket:
        listener = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        listener.bind((address, DNS_PORT))
        return listener

    def serve_names(self, listener: socket.socket) -> None:
        while True:
            query, client = listener.recvfrom(DNS_MESSAGE_BYTES_MAX)
            listener.sendto(dns_response(query, self.addresses), client)

    def add_silent_name_server(self) -> socket.socket:
        """Makes a server that never answers the first one of new pods. Returns the socket with its queries."""
        shell(f"ip address add {SILENT_NAME_SERVER}/24 dev pods")
        self.name_servers.insert(0, SILENT_NAME_SERVER)
        return self.cleanup.enter_context(self.listen(SILENT_NAME_SERVER))

    def resolv_conf(self) -> str:
        """Returns the file as a kubelet writes it."""
        servers = "".join(f"nameserver {server}\n" for server in self.name_servers)
        return f"{servers}search {DOMAIN} svc.cluster.local cluster.local\noptions ndots:5\n"

    def attach(self, host_name: str) -> str:
        """Returns the address of a new pod."""
        address = f"10.77.0.{next(self.numbers)}"
        shell(
            f"""ip netns add {address}
            ip link add {address} up master pods type veth peer name eth0 netns {address}
            ip -n {address} address add {address}/24 dev eth0
            ip -n {address} link set eth0 up
            ip -n {address} link set lo up"""
        )
        self.addresses[f"{host_name}.{DOMAIN}"] = address
        return address

    def detach(self, host_name: str) -> None:
        address = self.addresses.pop(f"{host_name}.{DOMAIN}")
        shell(f"ip link delete {address}; ip netns delete {address}")
