"""Latency and throughput of a workflow with three external steps, alternating with other systems.

A system is skipped unless it is installed:

- DBOS needs the package `dbos`, and `--postgres URL`.
- Temporal needs `temporal` on PATH, and the package `temporalio`. Its development server stores to SQLite.
- Restate needs `restate-server` on PATH, and the packages `restate-sdk` and `hypercorn`.

The clients of DBOS and Temporal run inside their workers' processes. The others send HTTP requests.
"""

import argparse
import asyncio
import importlib.util
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from harness import free_port, process, request, start_anabranch

HERE = Path(__file__).parent
# Given a number of clients and of seconds, returns the median latency and the rate, as `load` does.
Measure = Callable[[int, float], tuple[float, float]]


async def call(system: str, streams: tuple[asyncio.StreamReader, asyncio.StreamWriter]) -> None:
    key = uuid.uuid4().hex
    if system == "Restate":
        result = await request(streams, "POST /steps/three", "1", f"Idempotency-Key: {key}\r\n")
    else:
        result = await request(streams, f"POST /call/bench.three/{key}", "1")
    if int(result) != 3:
        sys.exit(f"{system} returned {result!r}, not 3")


async def load(system: str, port: int, clients: int, seconds: float) -> tuple[float, float]:
    """Returns the median latency in milliseconds, and the workflows per second."""
    latencies: list[float] = []
    began = time.perf_counter()

    async def client() -> None:
        streams = await asyncio.open_connection("127.0.0.1", port)
        while (sent := time.perf_counter()) < began + seconds:
            await call(system, streams)
            latencies.append(time.perf_counter() - sent)
        streams[1].close()

    await asyncio.gather(*(client() for _ in range(clients)))
    return 1000 * statistics.median(latencies), len(latencies) / (time.perf_counter() - began)


async def register(admin: int, ingress: int, app: int) -> None:
    """Restate accepts connections some time before it accepts deployments and calls."""
    deadline = time.monotonic() + 60
    while True:
        try:
            streams = await asyncio.open_connection("127.0.0.1", admin)
            await request(streams, "POST /deployments", json.dumps({"uri": f"http://127.0.0.1:{app}"}))
            streams[1].close()
            await load("Restate", ingress, 1, 0.1)
            return
        except ConnectionError:
            if time.monotonic() > deadline:
                raise
            await asyncio.sleep(0.2)


def is_installed(system: str, packages: list[str], programs: list[str]) -> bool:
    missing = [name for name in packages if importlib.util.find_spec(name) is None]
    missing += [name for name in programs if shutil.which(name) is None]
    if missing:
        print(f"{system} is skipped, because these are not installed: {', '.join(missing)}")
    return not missing


def over_http(system: str, port: int) -> Measure:
    return lambda clients, seconds: asyncio.run(load(system, port, clients, seconds))


def driver(stack: ExitStack, script: Path, *arguments: str) -> Measure:
    """Starts a program that measures a system for each line of its input."""
    command = [sys.executable, str(script), *arguments]
    child = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    stack.callback(child.kill)

    def measure(clients: int, seconds: float) -> tuple[float, float]:
        assert child.stdin and child.stdout
        child.stdin.write(f"{clients} {seconds}\n".encode())
        child.stdin.flush()
        rate, latency, *_ = map(
            float, child.stdout.readline().split() or sys.exit(f"{script.name} has failed")
        )
        return latency, rate

    return measure


def start_temporal(stack: ExitStack, directory: str) -> dict[str, Measure]:
    port = free_port()
    server = ["temporal", "server", "start-dev", "--headless", "--log-level=error", "--ip=127.0.0.1"]
    server += [f"--port={port}", f"--db-filename={directory}/temporal.db"]
    server += ["--dynamic-config-value=system.enableActivityEagerExecution=true"]
    stack.enter_context(process(server, port))
    script, address = HERE / "temporal_three_steps.py", f"127.0.0.1:{port}"
    return {
        "Temporal": driver(stack, script, address),
        "Temporal, local": driver(stack, script, address, "local"),
    }


def start_restate(stack: ExitStack, directory: str) -> Measure:
    app, ingress, admin, node = (free_port() for _ in range(4))
    # Restate streams over HTTP/2, which uvicorn lacks. By default, hypercorn closes busy connections.
    with open(f"{directory}/hypercorn.toml", "w") as config:
        config.write(
            "keep_alive_max_requests = 2000000000\nkeep_alive_timeout = 3600\nloglevel = 'warning'\n"
        )
    hypercorn = [sys.executable, "-m", "hypercorn", f"--config={config.name}", f"--bind=127.0.0.1:{app}"]
    stack.enter_context(process([*hypercorn, "restate_functions:app"], app))
    server = ["restate-server", "--no-logo", "--listen-mode=tcp", f"--base-dir={directory}/restate"]
    env = {
        "RESTATE_INGRESS__BIND_ADDRESS": f"127.0.0.1:{ingress}",
        "RESTATE_ADMIN__BIND_ADDRESS": f"127.0.0.1:{admin}",
        "RESTATE_BIND_ADDRESS": f"127.0.0.1:{node}",
        "RESTATE_DISABLE_TELEMETRY": "true",
        "RUST_LOG": "error",
    }
    stack.enter_context(process(server, admin, **env))
    asyncio.run(register(admin, ingress, app))
    return over_http("Restate", ingress)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument(
        "--clients", type=int, nargs="+", default=[8, 64], help="for throughput, of which the best counts"
    )
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--postgres", metavar="URL", help="an empty database for DBOS")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        systems = {"Anabranch": over_http("Anabranch", start_anabranch(stack, f"{directory}/anabranch"))}
        if args.postgres and is_installed("DBOS", ["dbos"], []):
            script = HERE.parents[1] / "benches/peers/workflows/dbos_three_steps.py"
            systems["DBOS"] = driver(stack, script, args.postgres)
        if is_installed("Temporal", ["temporalio"], ["temporal"]):
            systems |= start_temporal(stack, directory)
        if is_installed("Restate", ["restate", "hypercorn"], ["restate-server"]):
            systems["Restate"] = start_restate(stack, directory)
        for warm_up in systems.values():
            warm_up(1, 1)
        rounds = [
            {
                (system, clients): measure(clients, args.seconds)
                for system, measure in systems.items()
                for clients in (1, *args.clients)
            }
            for _ in range(args.rounds)
        ]
    for system in systems:
        latency = statistics.median(results[system, 1][0] for results in rounds)
        rate, clients = max(
            (statistics.median(results[system, clients][1] for results in rounds), clients)
            for clients in (1, *args.clients)
        )
        print(f"{system:16} median {latency:.2f} ms with one client, {rate:.0f}/s with {clients}")


if __name__ == "__main__":
    main()
