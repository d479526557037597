"""Context managers through which any exception can pass."""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, ContextDecorator, contextmanager
from dataclasses import FrozenInstanceError
from functools import wraps
from types import TracebackType
from typing import ParamSpec

P = ParamSpec("P")


class Block(ContextDecorator, AbstractContextManager[None]):
    """As `contextmanager`, which fails on a frozen dataclass, because it assigns to the exception."""

    def __init__(self, create: Callable[[], AbstractContextManager[None]]) -> None:
        self._create = create

    def _recreate_cm(self) -> Block:
        return Block(self._create)

    def __enter__(self) -> None:
        self._block = self._create()
        self._block.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        try:
            return self._block.__exit__(kind, error, trace)
        except FrozenInstanceError as failure:
            if failure.__context__ is not error:
                raise
            return False


def block_manager(generator: Callable[P, Generator[None, None, None]]) -> Callable[P, Block]:
    create = contextmanager(generator)

    @wraps(generator)
    def block(*args: P.args, **options: P.kwargs) -> Block:
        return Block(lambda: create(*args, **options))

    return block
