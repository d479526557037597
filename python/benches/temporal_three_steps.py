"""Three steps with Temporal: a worker and its clients in one process, as `three_steps.py` drives them.

`temporal_three_steps.py ADDRESS [local]` reads lines of `CLIENTS SECONDS`, and prints the rate and the median
latency in milliseconds for each. Local activities are faster, but their results are stored only together.
"""

import asyncio
import statistics
import sys
import time
import uuid
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

LIMIT = timedelta(seconds=60)


@activity.defn
async def step(number: int) -> int:
    return number


@workflow.defn
class Three:
    @workflow.run
    async def run(self, number: int, is_local: bool) -> int:
        execute = workflow.execute_local_activity if is_local else workflow.execute_activity
        return sum([await execute(step, number, start_to_close_timeout=LIMIT) for _ in range(3)])


async def load(client: Client, queue: str, is_local: bool, clients: int, seconds: float) -> None:
    latencies: list[float] = []
    began = time.perf_counter()

    async def repeat() -> None:
        while (sent := time.perf_counter()) < began + seconds:
            result = await client.execute_workflow(
                Three.run, args=[1, is_local], id=uuid.uuid4().hex, task_queue=queue, request_eager_start=True
            )
            if result != 3:
                sys.exit(f"Temporal returned {result!r}, not 3")
            latencies.append(time.perf_counter() - sent)

    await asyncio.gather(*(repeat() for _ in range(clients)))
    print(len(latencies) / (time.perf_counter() - began), 1000 * statistics.median(latencies), flush=True)


async def main() -> None:
    client, queue, is_local = await Client.connect(sys.argv[1]), uuid.uuid4().hex, sys.argv[2:] == ["local"]
    runner = UnsandboxedWorkflowRunner()
    async with Worker(client, task_queue=queue, workflows=[Three], activities=[step], workflow_runner=runner):
        while line := await asyncio.to_thread(sys.stdin.readline):
            clients, seconds = line.split()
            await load(client, queue, is_local, int(clients), float(seconds))


if __name__ == "__main__":
    asyncio.run(main())
