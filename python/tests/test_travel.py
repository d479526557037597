"""The travel example through TLS, while the service and the functions are killed."""

import itertools
import os
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from support import EXAMPLES, PATIENCE, Certificates, Process, Processes, free_port, until

from anabranch import Client, FinalError

TRAVEL = EXAMPLES / "travel"
APPS = ["hotel", "flight", "trip"]
TOKENS = {"ANABRANCH_TOKEN": "for-the-service", "ANABRANCH_FUNCTION_TOKEN": "for-the-functions"}
KILLS = 50
CLIENTS = 4
ROOMS = 100_000
# Bookings of the small flight soon abort, after the hotel has reserved a room.
SEATS = {"large": 100_000, "small": 10}


def server_command(server: str, module: str, port: int, tls: Certificates) -> list[object]:
    if server == "uvicorn":
        keys = ["--ssl-certfile", tls.certificate, "--ssl-keyfile", tls.key]
        return ["uvicorn", f"{module}:app", "--app-dir", TRAVEL, "--port", port, "--no-access-log", *keys]
    # The `functions-framework` command runs the same app under gunicorn, but has no flags for TLS.
    app = f"functions_framework:create_app('main', {str(TRAVEL / f'{module}.py')!r})"
    keys = ["--certfile", tls.certificate, "--keyfile", tls.key]
    return ["gunicorn", app, "--bind", f"127.0.0.1:{port}", "--threads", 8, *keys]


def start(processes: Processes, server: str, tls: Certificates) -> tuple[Process, list[Process]]:
    """Returns the service, and the servers of the functions."""
    servers, functions = [], []
    for module in APPS:
        port = free_port()
        command = [sys.executable, "-m", *server_command(server, module, port, tls)]
        servers.append(processes.start(command, port, **TOKENS))
        functions.append(f"https://127.0.0.1:{port}/")
    flags = ["--function-ca", tls.authority, "--tls-cert", tls.certificate, "--tls-key", tls.key]
    return processes.service("workflows", "serve", *functions, *flags, **TOKENS), servers


def test_the_example_books_until_the_flight_is_sold_out(processes: Processes, tls: Certificates) -> None:
    service, _ = start(processes, "uvicorn", tls)
    command = [sys.executable, TRAVEL / "book.py", f"https://127.0.0.1:{service.port}"]
    env = {**os.environ, **TOKENS, "SSL_CERT_FILE": str(tls.authority)}
    output = subprocess.check_output(command, env=env, text=True, timeout=PATIENCE)
    assert output.splitlines() == [
        "ada {'room': 1, 'seat': 1}",
        "bob {'room': 2, 'seat': 2}",
        "eve the flight LH400 is sold out",
        "Ritz {'free': 1, 'guests': ['ada', 'bob']}",
    ]


@pytest.mark.parametrize("server", ["uvicorn", "functions-framework"])
def test_no_seat_is_lost_or_sold_twice(processes: Processes, tls: Certificates, server: str) -> None:
    service, servers = start(processes, server, tls)
    client = Client(
        f"https://127.0.0.1:{service.port}", token=TOKENS["ANABRANCH_TOKEN"], ca_file=tls.authority
    )
    client.run("hotel.offer", "rooms", {"Ritz": ROOMS}, timeout=PATIENCE)
    client.run("flight.offer", "seats", SEATS, timeout=PATIENCE)
    outcomes: dict[str, tuple[str, Any]] = {}
    stop = threading.Event()

    def book(number: int) -> None:
        for count, flight in enumerate(itertools.cycle(SEATS)):
            if stop.is_set():
                return
            key = f"guest {number}-{count}"
            try:
                booking = client.run("trip.book", key, {"hotel": "Ritz", "flight": flight}, timeout=PATIENCE)
            except FinalError as error:
                assert str(error) == "the flight small is sold out"
                booking = None
            outcomes[key] = (flight, booking)

    def wait_for_progress() -> None:
        before = len(outcomes)
        until(lambda: len(outcomes) > before or any(booker.done() for booker in bookers))

    with ThreadPoolExecutor(CLIENTS) as threads:
        bookers = [threads.submit(book, number) for number in range(CLIENTS)]
        try:
            rng = random.Random(80)
            for kill in range(KILLS):
                wait_for_progress()
                time.sleep(rng.uniform(0, 0.1))
                victim = service if kill % 2 else rng.choice(servers)
                victim.kill()
                victim.start()
            until(lambda: any(booking is None for _, booking in list(outcomes.values())))
        finally:
            stop.set()
        # Every run that was started has finished.
        for booker in bookers:
            booker.result()

    booked = {key: (flight, booking) for key, (flight, booking) in outcomes.items() if booking is not None}
    hotel = client.run("hotel.report", "hotel report", "Ritz", timeout=PATIENCE)
    assert hotel["free"] == ROOMS - len(booked)
    assert dict(enumerate(hotel["guests"], 1)) == {
        booking["room"]: key for key, (_, booking) in booked.items()
    }
    assert sorted(hotel["guests"]) == sorted(booked)
    for name, capacity in SEATS.items():
        sold = sorted((booking["seat"], key) for key, (flight, booking) in booked.items() if flight == name)
        report = client.run("flight.report", f"{name} report", name, timeout=PATIENCE)
        assert list(enumerate(report["passengers"], 1)) == sold
        assert report["free"] == capacity - len(sold) >= 0
    assert sum(flight == "small" for flight, _ in booked.values()) == SEATS["small"]
