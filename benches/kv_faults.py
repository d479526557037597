#!/usr/bin/env python3
"""Nodes of the key-value store die, lose their disks, find them full, are cut off, come and go, while clients of redis-py work.

Each node has a network namespace of its own. What clients saw is written as a history (docs/histories.md), for a checker:

    cargo build --release --bin anabranch && pip install redis
    sudo benches/kv_faults.py --rounds 200 --out history.jsonl      # Linux; wants `ip` and `mount`
    (cd benches/porcupine && go run . map ../../history.jsonl)

Fails if a store that has a majority again does not serve within a minute.
"""

import argparse
import collections
import json
import os
import pathlib
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

ROLES = {"proposer": 2, "acceptor": 4, "replica": 4}  # the last acceptor and the last replica join later
SMALL = ["acceptor.2", "replica.2"]  # these have small disks, which can be filled
PATIENCE = 60


def run(*command, check=True):
    done = subprocess.run([str(part) for part in command], capture_output=True, text=True)
    if check and done.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, command))}: {done.stdout}{done.stderr}")
    return done


class Node:
    """A process that is started again whenever it ends, in its own network namespace."""

    def __init__(self, store, name, number):
        self.store, self.name, self.address = store, name, f"10.77.0.{number + 1}"
        self.space, self.link = f"kvf-{os.getpid()}-{number}", f"kvf{number}"
        self.folder = store.folder / "data" / name
        self.process, self.runs, self.thread = None, False, None
        run("ip", "netns", "add", self.space)
        run("ip", "link", "add", self.link, "type", "veth", "peer", "name", "eth0", "netns", self.space)
        run("ip", "link", "set", self.link, "master", "kvf", "up")
        for order in ["link set lo up", "link set eth0 up", f"addr add {self.address}/24 dev eth0"]:
            run("ip", "-n", self.space, *order.split())

    def start(self):
        self.runs = True
        self.thread = threading.Thread(target=self.keep, daemon=True)
        self.thread.start()

    def keep(self):
        command = ["ip", "netns", "exec", self.space, self.store.program, "node", self.store.file, self.name]
        while self.runs:
            with open(self.store.folder / f"{self.name}.log", "a") as log:
                self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
                self.process.wait()
            time.sleep(0.2)

    def signal(self, what):
        if self.process and self.process.poll() is None:
            self.process.send_signal(what)

    def stop(self):
        self.runs = False
        while self.thread and self.thread.is_alive():
            self.signal(signal.SIGKILL)
            self.thread.join(0.1)

    def linked(self, up):
        run("ip", "link", "set", self.link, "up" if up else "down")


class Store:
    def __init__(self, program, folder, edges):
        self.program, self.folder, self.file = program, folder, folder / "store.toml"
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "kvf", "type", "bridge")
        run("ip", "link", "set", "kvf", "up")
        run("ip", "addr", "add", "10.77.0.254/24", "dev", "kvf")
        names = [f"{role}.{i}" for role, count in ROLES.items() for i in range(count)]
        self.nodes = {name: Node(self, name, number) for number, name in enumerate(names)}
        text = 'protocol = "kv"\ninsecure = true\ndurability = "group-commit"\ndata_dir = "data"\n'
        for role, count in ROLES.items():
            own = [f'"{self.nodes[f"{role}.{i}"].address}:7000"' for i in range(count)]
            text += f"[roles.{role}]\ninstances = {count}\naddresses = [{', '.join(own)}]\n"
            text += "" if role == "proposer" else "spare = 1\n"
        self.file.write_text(text + "[params]\nkeep = 200\nacceptors = 3\nreplicas = 3\n")
        for name in SMALL:
            self.nodes[name].folder.mkdir(parents=True)
            run("mount", "-t", "tmpfs", "-o", "size=400m", "kvf", self.nodes[name].folder)
        self.present = [name for name in names if not name.endswith(".3")]
        run(program, "init", self.file, *self.present)
        for name in self.present:
            self.nodes[name].start()
        self.ports = [7001 + i for i in range(edges)]
        for port in self.ports:
            command = [program, "kv", "--deployment", self.file, "--port", str(port)]
            log = open(folder / f"edge-{port}.log", "w")
            subprocess.Popen([str(part) for part in command], stdout=log, stderr=log)

    def some(self, role):
        return self.nodes[random.choice([name for name in self.present if name.startswith(role)])]

    def minority(self):
        """One node of each role, at most."""
        roles = random.sample(list(ROLES), random.randint(1, 3))
        return [self.some(role) for role in roles]

    # What may happen. Each leaves all nodes running.

    def kill(self):
        nodes = self.minority()
        for node in nodes:
            node.signal(signal.SIGKILL)
        return nodes

    def kill_all(self):
        nodes = [self.nodes[name] for name in self.present]
        for node in nodes:
            node.signal(signal.SIGKILL)
        return nodes

    def stop_for_a_while(self):
        nodes = self.minority()
        for node in nodes:
            node.signal(signal.SIGSTOP)
        time.sleep(random.uniform(0.5, 7))
        for node in nodes:
            node.signal(signal.SIGCONT)
        return nodes

    def cut_off(self):
        nodes = self.minority()
        if random.random() < 0.3:  # a majority of a role, so that nothing can be done
            role = random.choice(["acceptor", "replica"])
            nodes = [self.nodes[name] for name in self.present if name.startswith(role)][:2]
        for node in nodes:
            node.linked(False)
        time.sleep(random.uniform(0.5, 7))
        for node in nodes:
            node.linked(True)
        return nodes

    def lose_disk(self):
        names = [name for name in self.present if name not in SMALL]
        node = self.nodes[random.choice(names)]
        node.stop()
        shutil.rmtree(node.folder)
        run(self.program, "replace", self.file, node.name)
        node.start()
        return [node]

    def fill_disk(self):
        nodes = [self.nodes[name] for name in SMALL if name in self.present]
        for node in nodes:
            with open(node.folder / "ballast", "wb", buffering=0) as ballast:
                try:
                    while True:
                        ballast.write(bytes(1 << 20))
                except OSError:
                    pass
        time.sleep(random.uniform(1, 4))
        for node in nodes:
            (node.folder / "ballast").unlink()
        return nodes

    def change_members(self):
        """One joins that is not there, and another leaves."""
        role = random.choice(["acceptor", "replica"])
        new = next(node for node in self.nodes.values() if node.name.startswith(role) and node.name not in self.present)
        old = random.choice([name for name in self.present if name.startswith(role) and name not in SMALL])
        if new.folder.exists():
            run(self.program, "replace", self.file, new.name)
        new.start()
        run(self.program, "member", "add", self.file, new.name)
        self.present.append(new.name)
        run(self.program, "member", "remove", self.file, old)
        self.present.remove(old)
        self.nodes[old].stop()
        return [new, self.nodes[old]]


class History:
    def __init__(self, path):
        self.file, self.lock, self.count, self.kinds = open(path, "w"), threading.Lock(), 0, collections.Counter()

    def note(self, process, kind, f, value, error=None):
        with self.lock:
            event = {"index": self.count, "time": time.monotonic_ns(), "type": kind, "process": process, "f": f, "value": value}
            if error:
                event["error"] = error
            self.file.write(json.dumps(event) + "\n")
            self.count += 1
            self.kinds[kind] += 1


class Client(threading.Thread):
    """Asks for one thing after the other. Keys are new in each round; now and then it looks at those of earlier ones."""

    def __init__(self, number, clients, port, history):
        super().__init__(daemon=True)
        self.process, self.clients, self.history = number, clients, history
        # Nothing is sent twice behind our back.
        self.redis = redis.Redis(port=port, retry=Retry(NoBackoff(), 0), socket_timeout=30, protocol=2 + number % 2)
        self.round, self.runs, self.writes, self.seen = 0, True, 0, {}

    def run(self):
        while self.runs:
            at = self.round if random.random() < 0.9 else random.randint(0, self.round)
            self.ask(f"r{at}-{random.randrange(4)}")
            time.sleep(random.uniform(0, 0.04))

    def ask(self, key):
        self.writes += 1
        fresh = f"v{self.process}-{self.writes}"
        kind = random.choices(["get", "put", "cas", "delete"], [5, 3, 2, 1])[0]
        if kind == "get":
            args, command = key, ["GET", key]
        elif kind == "put":
            args, command = [key, fresh], ["SET", key, fresh]
        elif kind == "cas":
            old = self.seen.get(key, "none")
            args, command = [key, old, fresh], ["SET", key, fresh, "IFEQ", old]
        else:
            args, command = key, ["DEL", key]
        self.history.note(self.process, "invoke", kind, args)
        try:
            reply = self.redis.execute_command(*command)
        except redis.exceptions.TryAgainError as error:  # it was not done
            return self.history.note(self.process, "fail", kind, args, str(error))
        except (redis.ConnectionError, redis.TimeoutError) as error:
            # A read that nobody heard the answer of is as if it had not been.
            self.history.note(self.process, "fail" if kind == "get" else "info", kind, args, str(error))
            self.process += 0 if kind == "get" else self.clients
            return time.sleep(0.1)
        if kind == "get":
            value = None if reply is None else {"some": reply.decode()}
            if reply is not None:
                self.seen[key] = reply.decode()
        else:
            value = reply is not None if kind == "cas" else {}
        self.history.note(self.process, "ok", kind, value)


def serves(port):
    """Waits for an answer to a write."""
    rest = PATIENCE
    while rest > 0:
        began = time.monotonic()
        try:
            with redis.Redis(port=port, socket_timeout=30, retry=Retry(NoBackoff(), 0)) as client:
                client.set("alive", "yes")
                return
        except (redis.ConnectionError, redis.TimeoutError, redis.ResponseError):
            time.sleep(0.1)
        rest -= min(time.monotonic() - began, 10)  # this machine may have stood still
    sys.exit(f"nobody has been answered at port {port} for {PATIENCE} s")


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--rounds", type=int, default=20)
    options.add_argument("--seed", type=int, default=1)
    options.add_argument("--clients", type=int, default=8)
    options.add_argument("--minutes", type=float, default=1e9, help="begin no further round after so long")
    options.add_argument("--out", default="history.jsonl")
    options.add_argument("--program", default="target/release/anabranch")
    args = options.parse_args()
    if "KV_FAULTS" not in os.environ:
        # In namespaces of its own: nothing is left behind, whatever happens here.
        command = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child", sys.executable, *sys.argv]
        os.execvpe("unshare", command, {**os.environ, "KV_FAULTS": "inside"})
    random.seed(args.seed)
    run("mount", "-t", "tmpfs", "kvf", "/run")  # where `ip netns` keeps names
    folder = pathlib.Path(tempfile.mkdtemp(prefix="kv-faults-"))
    store = Store(pathlib.Path(args.program).resolve(), folder, 2)
    for port in store.ports:
        serves(port)
    history = History(args.out)
    clients = [Client(n, args.clients, store.ports[n % 2], history) for n in range(args.clients)]
    for client in clients:
        client.start()
    faults = [store.kill, store.kill_all, store.stop_for_a_while, store.cut_off, store.lose_disk, store.fill_disk, store.change_members]
    weights, counts, longest, began = [6, 1, 2, 4, 3, 2, 2], collections.Counter(), 0, time.monotonic()
    for number in range(1, args.rounds + 1):
        if time.monotonic() - began > 60 * args.minutes:
            break
        for client in clients:
            client.round = number
        time.sleep(random.uniform(0.5, 2))
        fault = random.choices(faults, weights)[0]
        nodes = fault()
        healed = time.monotonic()
        for port in store.ports:
            serves(port)
        waited = time.monotonic() - healed
        longest = max(longest, waited)
        counts[fault.__name__] += 1
        print(f"{number:>4} {fault.__name__:<17} {waited:5.1f} s  {' '.join(node.name for node in nodes)}", flush=True)
        # A node that has lost its disk recovers before the next one does.
        time.sleep(3 if fault in (store.lose_disk, store.change_members) else 0.5)
    for client in clients:
        client.runs = False
    for client in clients:
        client.join()
    history.file.close()
    if not all(node.process.poll() is None for node in map(store.nodes.get, store.present)):
        print("some nodes are down at the end")
    print(f"{sum(counts.values())} rounds: {dict(counts)}")
    print(f"{dict(history.kinds)}; served again after {longest:.1f} s at most; logs in {folder}")


if __name__ == "__main__":
    main()
