"""The threads of one function."""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any, NoReturn, TypeVar

R = TypeVar("R")

# The service sends a function at most this many requests at a time.
THREADS = 64


class Threads:
    """Unlike `ThreadPoolExecutor`, this pool can give a thread up, and the process still exits."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._jobs: SimpleQueue[tuple[Future[Any], Callable[[], Any]]] = SimpleQueue()
        self._lock = threading.Lock()
        self._threads = self._unfinished = 0
        self._current = threading.local()

    def submit(self, job: Callable[[], R]) -> Future[R]:
        """The job gets its own copy of the caller's context variables."""
        future: Future[R] = Future()
        self._jobs.put((future, partial(copy_context().run, job)))
        self._count(jobs=1)
        return future

    def abandon(self, result: object) -> NoReturn:
        """Ends the calling thread's job with this result, and blocks the thread for good."""
        self._count(jobs=-1, threads=-1)
        self._current.future.set_result(result)
        while True:
            threading.Event().wait()

    def _count(self, *, jobs: int, threads: int = 0) -> None:
        with self._lock:
            self._unfinished += jobs
            self._threads += threads
            if self._threads < min(self._unfinished, THREADS):
                threading.Thread(target=self._work, name=self._name, daemon=True).start()
                self._threads += 1

    def _work(self) -> None:
        while True:
            self._run(*self._jobs.get())
            self._count(jobs=-1)

    def _run(self, future: Future[Any], job: Callable[[], Any]) -> None:
        if future.set_running_or_notify_cancel():
            self._current.future = future
            try:
                future.set_result(job())
            except BaseException as error:  # noqa: BLE001
                future.set_exception(error)
            del self._current.future
