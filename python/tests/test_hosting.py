"""How the service and an app's server work together: discovery, time limits, threads and request sizes."""

import asyncio
import json
import signal
import sys
import threading
import time

import pytest
from support import PATIENCE, free_port, post, reaches, served, until

from anabranch import App, Client, ServiceError


def service_for(processes, port, path="/"):
    service = processes.service("workflows", "serve", f"http://127.0.0.1:{port}{path}")
    return service, Client(f"http://127.0.0.1:{service.port}")


def test_new_functions_are_found_without_a_restart(processes):
    app, port = App("t"), free_port()

    @app.function
    def parent(ctx, _):
        return [ctx.signal("go"), ctx.call("t.added")]

    service, client = service_for(processes, port)
    with served(app, port):
        client.start(parent, "parent")
        with pytest.raises(ServiceError, match="no function `t.added`"):
            client.start("t.added", "early")

        @app.function
        def added(ctx, _):
            return "found"

        assert client.run(added, "late", None, timeout=PATIENCE) == "found"
        reaches(client, "parent", "waits")
    service.kill()
    service.start()
    with served(app, port):
        client.signal("parent", "go", 1)
        assert client.result("parent", timeout=PATIENCE) == [1, "found"]


def test_a_name_that_two_apps_have_is_refused(processes):
    apps, ports = [App("t"), App("t")], [free_port(), free_port()]
    for app in apps:

        @app.function
        def order(ctx, _):
            return "ran"

    with served(apps[0], ports[0]), served(apps[1], ports[1]):
        service = processes.service("workflows", "serve", *(f"http://127.0.0.1:{port}/" for port in ports))
        with pytest.raises(ServiceError, match="both have `t.order`"):
            Client(f"http://127.0.0.1:{service.port}", retry_seconds=0).start("t.order", "one")


def test_each_function_has_its_own_time_limit(serve):
    app, gate = App("t"), threading.Event()

    @app.function(step_timeout=0.2)
    def hasty(ctx, _):
        return ctx.run("wait", lambda _: gate.wait(PATIENCE))

    @app.function(step_timeout=100)
    def patient(ctx, _):
        return ctx.run("wait", lambda _: attempts.append(1) or time.sleep(62))

    client, attempts = serve(app), []
    client.start(patient, "patient")
    client.start(hasty, "hasty")
    reaches(client, "hasty", "fails", "no response within 0.2s")
    gate.set()
    assert client.result("hasty", timeout=PATIENCE) is True
    assert (client.result("patient", timeout=PATIENCE), attempts) == (None, [1])


def test_slow_steps_do_not_starve_another_function(processes):
    app, port, gate, began = App("t"), free_port(), threading.Event(), []

    @app.function
    def export(ctx, _):
        ctx.run("export", lambda key: began.append(key) or gate.wait(PATIENCE))

    @app.function
    def login(ctx, _):
        return "in"

    with served(app, port):
        _, client = service_for(processes, port)
        try:
            for key in range(100):
                client.start(export, key)
            until(lambda: len(began) >= 64)
            assert client.run(login, "login", None, timeout=PATIENCE / 2) == "in"
        finally:
            gate.set()
        assert [client.result(key, timeout=PATIENCE) for key in range(100)] == [None] * 100


def test_requests_grow_linearly_with_the_children(processes):
    app, port, sizes, loops = App("t"), free_port(), [], set()

    @app.function
    async def square(ctx, number):
        loops.add(asyncio.get_running_loop())
        return number * number

    @app.function
    def parent(ctx, count):
        children = [ctx.spawn(square, number) for number in range(count)]
        return sum(child.join() for child in children)

    async def counting(scope, receive, send):
        loops.add(asyncio.get_running_loop())
        sizes.append(int(dict(scope.get("headers", [])).get(b"content-length", 0)))
        await app(scope, receive, send)

    with served(counting, port):
        _, client = service_for(processes, port)
        assert client.run(parent, "parent", 300, timeout=PATIENCE) == sum(n * n for n in range(300))
    assert sum(sizes) < 300 * 2000
    assert len(loops) == 1, "async functions run on the server's loop"


def test_a_cached_history_is_not_changed_by_the_function():
    app = App("t")

    @app.function
    def t(ctx, _):
        items = ctx.signal("items")
        items.append("added")
        ctx.sleep(1)
        return items

    first, rest = {"step": "signal items", "value": []}, [{"step": "sleep", "value": None}]
    missed = post(app, function="t", history="h", skipped=1, steps=rest)
    assert (missed["statusCode"], missed["headers"]["anabranch-cached"]) == (409, "0")
    assert post(app, function="t", history="h", steps=[first])["headers"]["anabranch-cached"] == "1"
    assert post(app, function="t", history="h", skipped=1, steps=[])["statusCode"] == 200
    commands = json.loads(post(app, function="t", history="h", skipped=1, steps=rest)["body"])["commands"]
    assert commands == [{"do": "return", "value": ["added"]}]


STUBBORN = """
from anabranch import App

app = App("t")

@app.function
def loop(ctx, _):
    while True:
        try:
            ctx.sleep(0.01)
            return ctx.run("work", lambda key: "right")
        except:
            continue

@app.function
async def async_loop(ctx, _):
    while True:
        try:
            return await ctx.sleep(0.01)
        except:
            continue

@app.function
def sound(ctx, _):
    return ctx.run("work", lambda key: "right")
"""


@pytest.mark.parametrize("server", ["uvicorn --port={}", "hypercorn --worker-class=trio --bind=127.0.0.1:{}"])
def test_a_server_survives_a_loop_that_swallows_everything_and_shuts_down(processes, server):
    (processes.directory / "stubborn.py").write_text(STUBBORN)
    port = free_port()
    host = processes.start([sys.executable, "-m", *server.format(port).split(), "stubborn:app"], port)
    service, client = service_for(processes, port)
    for function in ("t.loop", "t.async_loop"):
        client.start(function, function)
        assert "stubborn.py:" in reaches(client, function, "fails", "swallowed")["about"]
    assert client.run("t.sound", "run", timeout=PATIENCE) == "right"
    assert "swallowed" in host.log.read_text()
    service.kill()
    host.kill(signal.SIGTERM)


def test_a_service_and_an_app_without_a_token_share_the_local_one(processes, monkeypatch, tmp_path):
    monkeypatch.delenv("ANABRANCH_FUNCTION_TOKEN")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    app, port = App("t"), free_port()

    @app.function
    def t(ctx, _):
        return "obeyed"

    with served(app, port):
        _, client = service_for(processes, port)
        assert (tmp_path / "state/anabranch/function-token").stat().st_mode & 0o077 == 0
        assert client.run(t, "run", None, timeout=PATIENCE) == "obeyed"
    assert post(app, function="t")["statusCode"] == 401


def test_a_redirect_is_reported_with_its_remedy(processes):
    async def redirect(scope, receive, send):
        if scope["type"] == "http":
            await send({"type": "http.response.start", "status": 307, "headers": [(b"location", b"/flows/")]})
            await send({"type": "http.response.body", "body": b""})

    port = free_port()
    with served(redirect, port):
        service, _ = service_for(processes, port, "/flows")
        with pytest.raises(ServiceError, match="307, a redirect.*add a `/`"):
            Client(f"http://127.0.0.1:{service.port}", retry_seconds=0).start("t", "run")
