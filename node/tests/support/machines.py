"""A second machine, for a test file that has a network namespace of its own. Needs root and `nsenter`."""

import contextlib
import os
import socket
import subprocess
from collections.abc import Iterator

from nodes import until

THIS_HOST, OTHER_HOST = "10.77.0.1", "10.77.0.2"


@contextlib.contextmanager
def other_machine() -> Iterator[list[str]]:
    """Yields the command that runs a program on the other machine. Both ends of the cable are named eth0."""
    assert "eth0" not in dict(socket.if_nameindex()).values(), "the network namespace is not new"
    with subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE) as holder:
        namespace = f"/proc/{holder.pid}/ns/net"
        until(lambda: os.readlink(namespace) != os.readlink("/proc/self/ns/net"))
        machine = ["nsenter", f"--net={namespace}"]
        subprocess.run(f"ip link add eth0 type veth peer name eth0 netns {holder.pid}".split(), check=True)
        for host, prefix in (THIS_HOST, []), (OTHER_HOST, machine):
            commands = f"link set lo up\naddress add {host}/24 dev eth0\nlink set eth0 up\n"
            subprocess.run([*prefix, "ip", "-batch", "-"], input=commands, text=True, check=True)
        yield machine


@contextlib.contextmanager
def unplugged(machine: list[str]) -> Iterator[None]:
    """Drops all packets. The kernel of a frozen process, like a stalled proxy, would still acknowledge them."""
    subprocess.run([*machine, "ip", "link", "set", "eth0", "down"], check=True)
    try:
        yield
    finally:
        subprocess.run([*machine, "ip", "link", "set", "eth0", "up"], check=True)
