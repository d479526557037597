#!/usr/bin/env python3
"""Writes the format 2 samples with programs built from release 9982fdd5. The tests do not run this script.

make.py ANABRANCH REPLICATED_COUNTER OUTPUT_DIR [SAMPLE...]
"""

import glob
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from signal import SIGCONT, SIGKILL, SIGSTOP

ANABRANCH, COUNTER, OUTPUT = map(os.path.abspath, sys.argv[1:4])


class Cluster:
    def __init__(self, program: str, text: str) -> None:
        self.program = program
        self.clients: list[subprocess.Popen[str]] = []
        with open("deployment.toml", "w") as file:
            file.write(text)
        self.supervisor = subprocess.Popen(
            [program, "deploy", "deployment.toml", "--format", "json"],
            stdout=subprocess.PIPE,
            text=True,
        )
        self.running = threading.Event()
        threading.Thread(target=self.follow, daemon=True).start()

    def follow(self) -> None:
        for event in map(json.loads, self.supervisor.stdout or []):
            if event.get("event") == "running":
                self.running.set()

    def start_call(self, *args: str) -> subprocess.Popen[str]:
        command = [self.program, "call", "deployment.toml", *args, "--timeout", "60s"]
        self.clients.append(
            subprocess.Popen(
                command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
            )
        )
        return self.clients[-1]

    def call(self, *args: str) -> str:
        client = self.start_call(*args)
        reply = client.communicate()[0]
        assert client.returncode == 0, args
        return reply

    def nodes(self) -> Iterator[tuple[str, int]]:
        """The name and process id of each child of the supervisor. A node keeps `data/NAME/lock` open."""
        children = subprocess.run(
            ["pgrep", "-P", str(self.supervisor.pid)],
            check=False,
            capture_output=True,
            text=True,
        )
        for pid in children.stdout.split():
            for path in map(os.path.realpath, glob.glob(f"/proc/{pid}/fd/*")):
                if path.endswith("/lock"):
                    yield path.split("/")[-2], int(pid)

    def signal(self, prefix: str, number: int) -> None:
        for node, pid in list(self.nodes()):
            if (node + ".").startswith(prefix + "."):
                os.kill(pid, number)

    def kill(self) -> None:
        self.supervisor.send_signal(SIGSTOP)
        for _, pid in list(self.nodes()):
            os.kill(pid, SIGKILL)
        for process in [self.supervisor, *self.clients]:
            process.kill()
            process.wait()


def two_pc(cluster: Cluster) -> None:
    for i in range(20):
        assert "true" in cluster.call("commit", f'"done {i}"')
    # participant.1 votes for these transactions, but never receives the decisions.
    cluster.signal("participant.2", SIGSTOP)
    clients = []
    for i in range(8):
        clients.append(cluster.start_call("commit", f'"owed {i}"'))
        time.sleep(0.3)
    time.sleep(3)
    cluster.signal("participant.1", SIGSTOP)
    cluster.signal("participant.2", SIGCONT)
    assert all("true" in client.communicate()[0] for client in clients)
    # The other participants prepare this transaction, but the coordinator never decides it.
    cluster.start_call("commit", '"undecided"')
    time.sleep(3)


def multi_paxos(cluster: Cluster) -> None:
    def put(keys: range) -> None:
        for i in keys:
            cluster.call("submit", f'Put("key {i}", "value {i}")')

    put(range(30))
    cluster.call("submit", 'Put("deleted", "x")')
    # The supervisor restarts each killed node. A new leader starts a higher ballot.
    for proposer in ["proposer.0", "proposer.1"]:
        cluster.signal(proposer, SIGKILL)
        time.sleep(4)
    # replica.2 misses more slots than the others keep, and catches up by a snapshot transfer.
    cluster.signal("replica.2", SIGSTOP)
    clients = [
        cluster.start_call("submit", f'Put("key {i}", "value {i}")')
        for i in range(30, 40)
    ]
    time.sleep(5)
    cluster.signal("replica.2", SIGKILL)
    assert all(client.wait() == 0 for client in clients)
    time.sleep(4)
    put(range(40, 42))
    cluster.call("submit", 'Delete("deleted")')
    cluster.call("submit", 'CompareAndSet("swapped", None, "yes")')
    # Two acceptors accept this command. It is chosen, but no replica executes it.
    cluster.signal("acceptor", SIGSTOP)
    cluster.start_call("submit", 'Put("chosen", "not executed")')
    time.sleep(3)
    cluster.signal("replica", SIGSTOP)
    cluster.signal("acceptor.0", SIGCONT)
    cluster.signal("acceptor.1", SIGCONT)
    time.sleep(3)


def replicated_counter(cluster: Cluster) -> None:
    for _ in range(40):
        cluster.call("increment")
    time.sleep(1)


def text(
    protocol: str, snapshot_bytes: int, roles: dict[str, str], params: str = ""
) -> str:
    tables = "".join(f"\n[roles.{name}]\n{keys}\n" for name, keys in roles.items())
    params = params and f"\n[params]\n{params}\n"
    return (
        f'protocol = "{protocol}"\ndurability = "group-commit"\ndata_dir = "data"\nevents_dir = "events"\n'
        f"{tables}{params}\n[limits]\nsnapshot_bytes = {snapshot_bytes}\n"
    )


ONE, TWO, THREE, SPLIT = (
    "instances = 1",
    "instances = 2",
    "instances = 3",
    "\npartitions = 2",
)
PATIENT = 'patience = "60s"'
SAMPLES = {
    "two_pc": (
        ANABRANCH,
        two_pc,
        1024,
        {"coordinator": ONE, "participant": THREE},
        PATIENT,
    ),
    "two_pc_scaled": (
        ANABRANCH,
        two_pc,
        1024,
        {"coordinator": ONE + SPLIT, "participant": THREE + SPLIT},
        PATIENT,
    ),
    "two_pc_ender": (
        ANABRANCH,
        two_pc,
        1024,
        {"coordinator": ONE, "participant": THREE, "ender": SPLIT[1:]},
        PATIENT,
    ),
    "multi_paxos": (
        ANABRANCH,
        multi_paxos,
        1024,
        {"proposer": TWO, "acceptor": THREE, "replica": THREE},
        "keep = 4",
    ),
    "multi_paxos_scaled": (
        ANABRANCH,
        multi_paxos,
        1024,
        {"proposer": TWO, "acceptor": THREE + SPLIT, "replica": THREE},
        "keep = 4",
    ),
    "replicated_counter": (
        COUNTER,
        replicated_counter,
        1024,
        {"leader": ONE, "replica": THREE},
        "",
    ),
}

for name in sys.argv[4:] or SAMPLES:
    program, write, snapshot_bytes, roles, params = SAMPLES[name]
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        cluster = Cluster(program, text(name, snapshot_bytes, roles, params))
        try:
            assert cluster.running.wait(60)
            write(cluster)
        finally:
            cluster.kill()
        archive = os.path.join(OUTPUT, f"{name}.tar.xz")
        subprocess.run(
            ["tar", "--sort=name", "-cJf", archive, "deployment.toml", "data"],
            check=True,
        )
        os.chdir(OUTPUT)
