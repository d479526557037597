#!/usr/bin/env python3
"""`anabranch kv --dir` under load, as its clients and its operator see it.

    benches/kv_load.py failover --rounds 20     # the leader is killed: for how long is a client not answered?
    benches/kv_load.py large --megabytes 1000   # a replica starts from its disk, and one without it, while the store serves
    benches/kv_load.py large-redis              # the same of Redis (Debian's package redis-server), on ports 7391 and 7392
    benches/kv_load.py steady --minutes 60      # memory and disk of each role
    benches/kv_load.py overload --value 8000000 # more is asked than it can do: how much of its work is done twice?

Wants a release build, redis-benchmark (Debian's package redis-tools) and redis-py (`pip install redis`); Linux. One client counts all the
while, and each fails if a number is skipped, comes twice or does not come.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import json
import os
import pathlib
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

MIB = 1 << 20
VALUE = 256


def until(what, holds, patience=300):
    """Waits until something holds, and gives it."""
    began = time.monotonic()
    while not (found := holds()):
        if time.monotonic() - began > patience:
            sys.exit(f"waited {patience} s in vain for {what}")
        time.sleep(0.05)
    return found


class Store:
    """Three nodes of each role, with their folders in a temporary one."""

    def __init__(self, program, folder, scaled):
        self.program, self.data, self.pids, self.port, self.loads = program, folder / "data", {}, None, []
        command = [program, "kv", "--port", "0", "--format", "json", "--dir", self.data, *["--scaled"] * scaled]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=open(folder / "log", "w"), text=True)
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self):
        for event in map(json.loads, self.process.stdout):
            if event["event"] == "listening":
                self.pids[event["node"]] = event["pid"]
            elif event["event"] == "serving":
                self.port = event["port"]

    def stop(self):
        for process in [*self.loads, self.process]:
            process.terminate()
            process.wait()

    def client(self):
        return redis.Redis(port=self.port, retry=Retry(NoBackoff(), 0), socket_timeout=60)

    def load(self, options):
        command = f"redis-benchmark -p {self.port} -d {VALUE} -q -l {options}".split()
        self.loads.append(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))

    def ask(self, verb, *args):
        """What the command says of the deployment, an object a line; nothing of a node that is down."""
        command = [self.program, verb, self.data / "kv.toml", *args, "--format", "json"]
        return [json.loads(line) for line in subprocess.run(command, capture_output=True, text=True).stdout.splitlines()]

    def rows(self, node, table):
        return [row for said in self.ask("inspect", node, table) for row in said.get("rows", [])]

    def nodes(self, role):
        return sorted(node for node in self.pids if node.startswith(role))

    def leader(self):
        return next((node for node in self.nodes("proposer") if self.rows(node, "leading")), None)

    def slot(self, replica):
        return max((row["n"] for row in self.rows(replica, "kv.next")), default=0)

    def is_well(self):
        return subprocess.run([self.program, "status", self.data / "kv.toml"], capture_output=True).returncode == 0

    def memory(self, node, field="VmRSS"):
        pid = self.process.pid if node == "edge" else self.pids[node]
        lines = pathlib.Path(f"/proc/{pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(field)) // 1024

    def disk(self, node, files="*"):
        while True:
            try:
                return sum(file.stat().st_size for file in (self.data / node).glob(files)) // MIB
            except FileNotFoundError:
                pass  # a snapshot has just replaced it


class Counter(threading.Thread):
    """One INCR after the other."""

    def __init__(self, store):
        super().__init__(daemon=True)
        self.redis, self.count, self.longest, self.error, self.runs = store.client(), 0, 0, None, True
        self.start()

    def run(self):
        while self.runs:
            began = time.monotonic()
            try:
                count = self.redis.incr("counter")
            except redis.RedisError as error:
                count = error
            if count != self.count + 1:
                self.error = f"after {self.count} came {count!r}"
                return
            self.count, self.longest = count, max(self.longest, time.monotonic() - began)
            time.sleep(0.002)

    def waited(self):
        """The longest wait since this was last asked, in milliseconds; one that goes on counts."""
        count = self.count
        until("the next answer", lambda: self.count > count or self.error)
        if self.error:
            sys.exit(self.error)
        longest, self.longest = self.longest, 0
        return round(longest * 1000)


def failover(store, counter, args):
    store.load("-t set,get -c 50 -r 100000")
    waits = []
    for _ in range(args.rounds):
        until("all nodes", store.is_well)
        leader = until("a leader", store.leader)
        time.sleep(1)
        counter.waited()
        os.kill(store.pids[leader], signal.SIGKILL)
        time.sleep(1.5)
        waits.append(counter.waited())
        print(f"{leader} killed: {waits[-1]} ms", flush=True)
    print(f"{len(waits)} kills: median {statistics.median(waits):.0f} ms, worst {max(waits)} ms")


def plain_disk(folder, mib):
    """Seconds for writing and syncing a file of this length, and for reading it from the disk."""
    path, piece = folder / "plain", os.urandom(MIB)
    began = time.monotonic()
    with open(path, "wb", buffering=0) as file:
        for _ in range(mib):
            file.write(piece)
        os.fsync(file.fileno())
    written = time.monotonic() - began
    forget(path)
    began = time.monotonic()
    with open(path, "rb", buffering=0) as file:
        while file.read(MIB):
            pass
    read = time.monotonic() - began
    path.unlink()
    return written, read


def forget(path):
    """Has the system read a file from the disk the next time."""
    with open(path, "rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def fill(client, args):
    """Writes the data of `large`. Gives the number of keys, and the value of each."""
    keys, value, at_once = args.megabytes * 1_000_000 // (args.value + 16), b"x" * args.value, 1 + MIB // args.value
    for first in range(0, keys, at_once):
        client.mset({b"big:%012d" % key: value for key in range(first, min(first + at_once, keys))})
    return keys, value


def large_redis(folder, args):
    """What `large` measures, of Redis without any load. It does not compress, since all values are alike here."""
    with contextlib.ExitStack() as stack:

        def start(port, keys, options=""):
            (folder / str(port)).mkdir(exist_ok=True)
            options = f"--port {port} --bind 127.0.0.1 --appendonly yes --rdbcompression no --repl-diskless-sync-delay 0 {options}"
            began, client = time.monotonic(), redis.Redis(port=port, retry=Retry(NoBackoff(), 0))
            command = ["redis-server", "--save", "", "--dir", folder / str(port), *options.split()]
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
            stack.callback(process.kill)

            def has_all():
                with contextlib.suppress(redis.ConnectionError):
                    return client.dbsize() == keys

            until("Redis", has_all)
            return process, client, time.monotonic() - began

        def settle(client):
            until("its files", lambda: not any(client.info("persistence")[f"aof_rewrite_{it}"] for it in ["in_progress", "scheduled"]))

        process, client, _ = start(7391, 0, "--appendfsync always")
        keys, _ = fill(client, args)
        settle(client)
        process.kill()
        process.wait()
        for file in folder.glob("7391/*/*"):
            forget(file)
        print(f"Redis starts from its disk: {start(7391, keys)[2]:.1f} s")
        _, client, took = start(7392, keys, "--replicaof 127.0.0.1 7391")
        print(f"a replica of it without a disk: {took:.1f} s")
        settle(client)


def large(store, counter, args):
    client, began = store.client(), time.monotonic()
    keys, value = fill(client, args)
    print(f"{keys} keys of {args.value} bytes written in {time.monotonic() - began:.1f} s; longest wait {counter.waited()} ms")

    def disk(when):
        written, read = map(statistics.median, zip(*(plain_disk(store.data, args.megabytes * 1_000_000 // MIB) for _ in range(3))))
        print(f"{when}, the disk writes as much in {written:.1f} s, and reads it in {read:.1f} s; longest wait {counter.waited()} ms")

    disk("before the load")
    store.load(f"-t set,get -c {args.clients} -r 10000 -n 20000")
    disk("under the load")

    def returns(what, node, other):
        """From the end of its process until it has executed all that another one had when it was back."""
        old = store.pids[node]
        counter.waited()
        began, count = time.monotonic(), counter.count
        with contextlib.suppress(ProcessLookupError):
            os.kill(old, signal.SIGKILL)
        until("a new process", lambda: store.pids[node] != old)
        until(f"the state of {node}", lambda: store.slot(node) > 0)
        slot = store.slot(other)
        until(f"{node} to catch up", lambda: store.slot(node) >= slot and not store.rows(node, "lost"))
        took = time.monotonic() - began
        print(f"{what}: {took:.1f} s; {counter.count - count} answers to one client meanwhile, longest wait {counter.waited()} ms")
        print("  most memory so far, MiB:", *(f"{node} {store.memory(node, 'VmHWM')}" for node in store.nodes("replica")), flush=True)

    os.kill(store.pids["replica.0"], signal.SIGSTOP)
    for file in (store.data / "replica.0").iterdir():
        forget(file)
    returns(f"start from {store.disk('replica.0', '*.snap')} MiB of snapshot and {store.disk('replica.0', '*.log')} of log", "replica.0", "replica.1")

    # Its folder goes, and the one that `replace` makes is there when the store starts it again.
    os.kill(store.pids["replica.1"], signal.SIGSTOP)
    (store.data / "replica.1").rename(store.data.parent / "lost")
    os.kill(store.process.pid, signal.SIGSTOP)
    os.kill(store.pids["replica.1"], signal.SIGKILL)
    time.sleep(0.5)
    replaced = subprocess.run([store.program, "kv", "replace", store.data / "replica.1"], capture_output=True, text=True)
    os.kill(store.process.pid, signal.SIGCONT)
    if replaced.returncode != 0:
        sys.exit(replaced.stderr)
    returns("start without a disk", "replica.1", "replica.0")

    # The one that took an image has to answer.
    for node in ["replica.0", "replica.2"]:
        os.kill(store.pids[node], signal.SIGSTOP)
    found = client.dbsize(), client.get(b"big:%012d" % (keys - 1))
    for node in ["replica.0", "replica.2"]:
        os.kill(store.pids[node], signal.SIGCONT)
    if found[0] <= keys or found[1] != value:
        sys.exit(f"replica.1 has {found[0]} keys, or a wrong value")
    time.sleep(15)
    print("memory 15 s later, MiB:", *(f"{node} {store.memory(node)}" for node in store.nodes("replica")))


def steady(store, counter, args):
    """Keys are written over, expire, and are read. Clients come and go."""
    store.load(f"-c {args.clients} -P 16 -n 200000 -r 100000 -t set,get,incr,hset,sadd,spop")
    store.load("-c 4 -n 5000 -r 1000000000 set session:__rand_int__ somebody px 10000")
    roles, began, slot = ["edge", "proposer", "acceptor", "replica"], time.monotonic(), 0
    print("most of any node in each period, MiB: memory, and disk\nminute   batches  longest wait", *(f"{role:>11}" for role in roles))
    for period in range(1, 13):
        most = {role: (0, 0) for role in roles}
        while time.monotonic() - began < period * args.minutes * 5:
            for role in roles:
                for node in store.nodes(role) or [role]:
                    most[role] = max(most[role][0], store.memory(node)), max(most[role][1], store.disk(node))
            time.sleep(1)
        before, slot = slot, store.slot("replica.0")
        figures = (f"{memory:>6} {disk:>4}" for memory, disk in most.values())
        print(f"{period * args.minutes / 12:>6.0f} {slot - before:>9} {counter.waited():>10} ms", *figures, flush=True)


def overload(store, counter, args):
    """A value has to be sent six times: to each acceptor, and to each replica."""
    written, errors, value = [], [], os.urandom(args.value)

    def write(key):
        client = store.client()
        while time.monotonic() - began < args.seconds:
            try:
                written.append(client.set(key, value))
            except redis.RedisError as error:
                errors.append(error)

    def ballots():
        return max(row["ballot"][1] for node in store.nodes("proposer") for row in store.rows(node, "top"))

    counter.waited()
    first, began = ballots(), time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(args.clients) as threads:
        list(threads.map(write, range(args.clients)))
    took, total, sent = time.monotonic() - began, len(written) * args.value, collections.Counter()
    for said in store.ask("inspect"):
        sent[said["node"].split(".")[0]] += said["counters"]["bytes_out"] / max(total, 1)
    print(f"{total / took / 1e6:.1f} MB a second, {len(errors)} errors, {ballots() - first} ballots; each value was sent",
          f"{sent.total():.1f} times:", ", ".join(f"{role} {times:.1f}" for role, times in sent.items()), flush=True)
    print(f"longest wait {counter.waited()} ms")
    if errors:
        sys.exit(errors[0])


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("what", choices=["failover", "large", "large-redis", "steady", "overload"])
    options.add_argument("--rounds", type=int, default=20)
    options.add_argument("--megabytes", type=int, default=1000)
    options.add_argument("--value", type=int, default=VALUE, help="bytes of each value in `large` and `overload`")
    options.add_argument("--seconds", type=float, default=15)
    options.add_argument("--minutes", type=float, default=60)
    options.add_argument("--clients", type=int, default=8)
    options.add_argument("--scaled", action="store_true")
    options.add_argument("--program", default="target/release/anabranch")
    args = options.parse_args()
    if args.what == "large-redis":
        with tempfile.TemporaryDirectory(prefix="kv-load-") as folder:
            return large_redis(pathlib.Path(folder), args)
    folder = pathlib.Path(tempfile.mkdtemp(prefix="kv-load-"))
    store = Store(args.program, folder, args.scaled)
    try:
        until("the store", lambda: store.port, 60)
        counter = Counter(store)
        globals()[args.what](store, counter, args)
        counter.waited()
        counter.runs = False
        if any(load.poll() is not None for load in store.loads):
            sys.exit("redis-benchmark got an error, or lost a connection")
        print(f"counted to {counter.count}, each number once")
    except BaseException:
        print((folder / "log").read_text()[-4000:], file=sys.stderr)
        raise
    finally:
        store.stop()
        shutil.rmtree(folder)


if __name__ == "__main__":
    main()
