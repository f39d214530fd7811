"""A network namespace for each node, with a direct link to the client and a delayed link to the other nodes.

A node has one address, and its only route to the other nodes leads through `slow_switch.c`. The delay therefore
applies to all ports, whichever addresses the nodes advertise.
"""
import contextlib
import ctypes
import fcntl
import os
import socket
import statistics
import struct
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .host import CLONE_NEWNET, helper, run, unshare

NODE_PREFIX = "10.0.0"
CLIENT_ADDRESS = "10.0.1.1"
# As large as on the loopback device, because each packet costs processor time.
MTU = 65535
PROBES = 51
# From linux/if_tun.h.
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
IFF_TUN, IFF_NO_PI, IFF_VNET_HDR = 0x1, 0x1000, 0x4000
TUN_F_CSUM, TUN_F_TSO4 = 0x1, 0x2


@dataclass(frozen=True)
class Host:
    """An address and the descriptor of its network namespace. The default is the client's own host."""

    address: str = "127.0.0.1"
    namespace: int | None = None

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Sockets and processes that are created in the block belong to this host."""
        with contextlib.ExitStack() as stack:
            if self.namespace is not None:
                stack.callback(_enter, _current_namespace(stack))
                _enter(self.namespace)
            yield


def _current_namespace(stack: contextlib.ExitStack) -> int:
    return stack.enter_context(Path("/proc/self/ns/net").open("rb")).fileno()


def _enter(namespace: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(namespace, CLONE_NEWNET):
        raise OSError(f"failed to enter a network namespace: {os.strerror(ctypes.get_errno())}")


def _ip(*commands: str) -> None:
    for command in commands:
        run("ip", *command.split())


def _add_host(number: int, stack: contextlib.ExitStack) -> tuple[Host, int]:
    """Returns a new host and the descriptor of its TUN device."""
    address, client = f"{NODE_PREFIX}.{number}", _current_namespace(stack)
    unshare(CLONE_NEWNET)
    try:
        host = Host(address, _current_namespace(stack))
        device = os.open("/dev/net/tun", os.O_RDWR)
        stack.callback(os.close, device)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"nodes", IFF_TUN | IFF_NO_PI | IFF_VNET_HDR))
        fcntl.ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
        _ip("link set lo up",
            f"link set nodes mtu {MTU} up",
            f"address add {address}/24 dev nodes",
            f"link add client type veth peer name node{number} netns /proc/{os.getpid()}/fd/{client}",
            f"link set client mtu {MTU} up",
            f"route add {CLIENT_ADDRESS} dev client")
    finally:
        _enter(client)
    _ip(f"link set node{number} mtu {MTU} up", f"address add {CLIENT_ADDRESS} peer {address} dev node{number}")
    return host, device


@contextlib.contextmanager
def slow_network(program: Path, nodes: int, round_trip_ms: float) -> Iterator[list[Host]]:
    """Returns a host for each node. Call `isolate` first. `program` is the compiled `slow_switch.c`."""
    with contextlib.ExitStack() as stack:
        hosts, devices = zip(*(_add_host(node + 1, stack) for node in range(nodes)))
        with helper(program, round(round_trip_ms * 1e6 / 2), *devices, descriptors=devices):
            yield list(hosts)


def measure_round_trip_ms(source: Host, target: Host) -> float:
    """Returns the median time to send a byte over TCP and receive it back."""
    with contextlib.ExitStack() as stack:
        with target.entered():
            listener = stack.enter_context(socket.create_server((target.address, 0)))
        with source.entered():
            near = stack.enter_context(socket.create_connection(listener.getsockname(), timeout=10))
        far, times = stack.enter_context(listener.accept()[0]), []
        for _ in range(PROBES):
            start = time.perf_counter()
            near.sendall(b"x")
            far.sendall(far.recv(1))
            near.recv(1)
            times.append(time.perf_counter() - start)
    return statistics.median(times) * 1e3
