"""A run that began under protocol version 1 continues after its function has moved to the package."""

import sys
from typing import Any

from support import PATIENCE, VERSION_1_FUNCTION, Processes, free_port, served, until

from anabranch import App, Client, Context

app = App("order")


@app.function
def order(ctx: Context, _: Any) -> list[Any]:
    receipt = ctx.run("charge", lambda _: "charged again")
    return [receipt, ctx.signal("approved"), ctx.table("orders").add("count", 1)]


def test_a_run_of_version_1_continues_in_version_2(processes: Processes) -> None:
    port = free_port()
    old = processes.start([sys.executable, VERSION_1_FUNCTION, port], port)
    service = processes.service("workflows", "serve", f"order=http://127.0.0.1:{port}/")
    client = Client(f"http://127.0.0.1:{service.port}")
    client.start("order", "a", ["book", 1200])
    until(lambda: client.show("a")["state"] == "waits")
    old.kill()
    service.kill()
    with served(app, port):
        service.start()
        client.signal("a", "approved", True)
        receipt, approved, count = client.result("a", timeout=PATIENCE)
    assert (receipt[:10], approved, count) == ("1200 cents", True, 1)
