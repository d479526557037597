#!/usr/bin/env python3
"""Three steps with DBOS on PostgreSQL, as `cargo bench -- --beside` asks for them.

    pip install dbos; dbos_three_steps.py postgresql://localhost/dbos
"""
import sys
import threading
import time

from dbos import DBOS, DBOSConfig

DBOS(config=DBOSConfig(name="three-steps", system_database_url=sys.argv[1], log_level="ERROR"))


@DBOS.step()
def step(n: int) -> int:
    return n


@DBOS.workflow()
def three(n: int) -> int:
    return step(n) + step(n) + step(n)


def client(until: float, took: list[float]) -> None:
    while True:
        begun = time.perf_counter()
        three(1)
        now = time.perf_counter()
        took.append(now - begun)
        if now >= until:
            return


DBOS.launch()
for line in sys.stdin:
    clients, seconds = line.split()
    took: list[float] = []
    start = time.perf_counter()
    threads = [threading.Thread(target=client, args=(start + float(seconds), took)) for _ in range(int(clients))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    rate = len(took) / (time.perf_counter() - start)
    took.sort()
    p50, p99 = (took[(len(took) - 1) * share // 100] * 1e3 for share in (50, 99))
    print(rate, p50, p99, flush=True)
DBOS.destroy()
