"""The threads and the event loop on which functions run."""

import asyncio
import os
import threading
from collections.abc import Awaitable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, TypeVar

from ._threads import Threads

R = TypeVar("R")

_lock = threading.Lock()
# By process ID, because a forked process has no thread that runs its parent's loop.
_loops: dict[int, asyncio.AbstractEventLoop] = {}


@dataclass(frozen=True)
class Host:
    threads: Threads
    loop: asyncio.AbstractEventLoop | None
    """The server's loop, to which the user's async clients may be bound."""
    request_limit: int | None
    functions: Mapping[str, tuple[Any, Threads]]
    """Those of the app, by name."""

    def schedule(self, awaitable: Awaitable[R]) -> Future[R]:
        """Runs async code for a caller in another thread."""
        return asyncio.run_coroutine_threadsafe(contained(awaitable), self.loop or _own_loop())


async def contained(awaitable: Awaitable[R]) -> R:
    """In a task, `SystemExit` would stop the event loop."""
    try:
        return await awaitable
    except SystemExit as error:
        raise RuntimeError(f"the action raised {error!r}") from error


def _own_loop() -> asyncio.AbstractEventLoop:
    """One loop for all requests on a platform that has none, so that async clients outlive a request."""
    with _lock:
        if os.getpid() not in _loops:
            loop = _loops[os.getpid()] = asyncio.new_event_loop()
            threading.Thread(target=loop.run_forever, name="anabranch-async", daemon=True).start()
        return _loops[os.getpid()]
