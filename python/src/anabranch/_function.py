"""A registered function, and the types of its argument and result."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from ._codecs import PLAIN, Codec
from ._json import text_of
from ._types import annotated_codec, codec_of, encode

if TYPE_CHECKING:
    from ._async_context import AsyncContext
    from ._context import Context

A = TypeVar("A")
R = TypeVar("R")

STEP_TIMEOUT = 60.0


@dataclass(frozen=True)
class Function(Generic[A, R]):
    """A function of an `App`, under the name that the service knows."""

    name: str
    body: Callable[[Context, A], R]
    typed: bool = False
    step_timeout: float = STEP_TIMEOUT

    def __call__(self, ctx: Context, argument: A) -> R:
        """Runs the body as a helper of the calling function, with the caller's tables."""
        return self.body(ctx, argument)

    # These are resolved at their first use, because an annotation may name a class that is defined later.
    @cached_property
    def _argument(self) -> Codec:
        names = list(inspect.signature(self.body).parameters)
        return annotated_codec(self.body, names[1]) if self.typed and len(names) > 1 else PLAIN

    @cached_property
    def _result(self) -> Codec:
        return annotated_codec(self.body, "return") if self.typed else PLAIN


class AsyncFunction(Function[A, R]):
    """A function that is an `async def`."""

    async def __call__(self, ctx: AsyncContext, argument: A) -> R:  # type: ignore[override]
        return cast(R, await cast(Any, self.body)(ctx, argument))


def name_of(function: Function[Any, Any] | str) -> str:
    if isinstance(function, Function):
        return function.name
    return text_of(function, "a function that has no `@app.function`")


def encode_argument(function: Function[Any, Any] | str, argument: Any, *, typed: bool) -> str:
    """`typed` is the caller's option, which applies if the callee is known only by name."""
    if isinstance(function, Function):
        return encode(function._argument, argument, by_class=function.typed)
    return encode(PLAIN, argument, by_class=typed)


def result_codec(function: Function[Any, Any] | str, declared: Any) -> Codec:
    return function._result if declared is None and isinstance(function, Function) else codec_of(declared)
