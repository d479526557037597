"""The latency of a run without steps, while many parents wait for their children."""

import argparse
import asyncio
import json
import statistics
import tempfile
import time
from contextlib import ExitStack

from harness import request, start_anabranch


async def measure(port: int, parents: int, samples: int) -> None:
    streams = await asyncio.open_connection("127.0.0.1", port)
    for number in range(parents):
        await request(streams, f"PUT /call/bench.parent/parent-{number}", "null")
    while json.loads(await request(streams, "GET /runs"))["counts"].get("waits", 0) < 2 * parents:
        await asyncio.sleep(0.2)
    latencies = []
    for number in range(samples):
        began = time.perf_counter()
        await request(streams, f"POST /call/bench.instant/instant-{number}", "1")
        latencies.append(1000 * (time.perf_counter() - began))
    print(
        f"{parents} waiting parents: median {statistics.median(latencies):.1f} ms, worst {max(latencies):.1f} ms"
    )
    streams[1].close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parents", type=int, default=1000)
    parser.add_argument("--samples", type=int, default=200)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        asyncio.run(measure(start_anabranch(stack, directory), args.parents, args.samples))


if __name__ == "__main__":
    main()
