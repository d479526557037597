"""A registered function, and the types of its argument and result."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from ._conversion import Codec, Rules
from ._hints import annotation_of, signature
from ._json import text_of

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
    typed: bool | None = None
    step_timeout: float = STEP_TIMEOUT
    _codecs: dict[tuple[str, Rules], Codec] = field(default_factory=dict, compare=False, repr=False)

    def __call__(self, ctx: Context, argument: A) -> R:
        """Runs the body as a helper of the calling function, with the caller's tables."""
        return self.body(ctx, argument)

    @cached_property
    def _defaults(self) -> list[Any]:
        """The argument's default, if it has one."""
        parameters = list(signature(self.body).parameters.values())[1:2]
        return [one.default for one in parameters if one.default is not one.empty]

    def _codec(self, part: str, rules: Rules, *, is_own: bool = False) -> Codec:
        """For the `argument` or the `return` value. The app's option takes precedence over a caller's rules."""
        rules = rules if is_own or self.typed is None else Rules(self.typed, rules.strict)
        # Not at registration, because an annotation may name a class that is defined later.
        if (part, rules) not in self._codecs:
            annotation = annotation_of(self.body, part) if rules.typed else (Any, "")
            self._codecs[part, rules] = rules.codec(*annotation, leaves=True)
        return self._codecs[part, rules]


class AsyncFunction(Function[A, R]):
    """A function that is an `async def`."""

    async def __call__(self, ctx: AsyncContext, argument: A) -> R:  # type: ignore[override]
        return cast(R, await cast(Any, self.body)(ctx, argument))


def name_of(function: Function[Any, Any] | str) -> str:
    if isinstance(function, Function):
        return function.name
    return text_of(function, "a function that has no `@app.function`")


def argument_codec(function: Function[Any, Any] | str, argument: Any, rules: Rules) -> Codec:
    if isinstance(function, Function) and not (argument is None and function._defaults):
        return function._codec("argument", rules)
    return rules.for_unknown_receiver()


def result_codec(function: Function[Any, Any] | str, declared: Any, rules: Rules) -> Codec:
    if declared is None and isinstance(function, Function):
        return function._codec("return", rules)
    return rules.codec(declared)
