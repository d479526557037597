"""Latency and throughput of a workflow with three external steps, alternating with Restate.

Restate needs `restate-server` on PATH, and the Python packages `restate-sdk` and `hypercorn`.
"""

import argparse
import asyncio
import importlib.util
import json
import shutil
import statistics
import sys
import tempfile
import time
import uuid
from contextlib import ExitStack

from harness import free_port, process, request, start_anabranch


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


def start_restate(stack: ExitStack, directory: str) -> int | None:
    missing = [name for name in ("restate", "hypercorn") if importlib.util.find_spec(name) is None]
    missing += [] if shutil.which("restate-server") else ["restate-server"]
    if missing:
        print(f"Restate is skipped, because these are not installed: {', '.join(missing)}")
        return None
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
    return ingress


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=64, help="for throughput; latency has one client")
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        ports = {"Anabranch": start_anabranch(stack, f"{directory}/anabranch")}
        if (restate := start_restate(stack, directory)) is not None:
            ports["Restate"] = restate
        rounds: dict[str, list[tuple[float, float]]] = {system: [] for system in ports}
        for _ in range(args.rounds):
            for system, port in ports.items():
                latency, _ = asyncio.run(load(system, port, 1, args.seconds))
                _, rate = asyncio.run(load(system, port, args.clients, args.seconds))
                rounds[system].append((latency, rate))
    for system, results in rounds.items():
        latency, rate = map(statistics.median, zip(*results, strict=True))
        print(f"{system:10} median {latency:.2f} ms with one client, {rate:.0f}/s with {args.clients}")


if __name__ == "__main__":
    main()
