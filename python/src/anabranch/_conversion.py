"""Converts values to and from JSON, as their annotations and the rules of their run say."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, NamedTuple

from ._errors import DecodeError, UnrecordableError
from ._json import dumps
from ._values import Accept, difference, plain


class Codec:
    """Raises `TypeError` if the annotation cannot be honoured. Without `checks`, it only converts."""

    def __init__(self, annotation: Any, module: str, accept: Accept, checks: bool) -> None:
        self._accept = accept
        self._adapter = None
        if annotation is not Any:
            # Importing pydantic takes a tenth of a second, which most clients need not pay.
            from ._schema import adapter_of, dump

            self._adapter, self._dump = adapter_of(annotation, module, accept, checks), dump

    def encode(self, value: Any) -> str:
        try:
            return dumps(plain(value, self._accept) if self._adapter is None else self._data(value))
        except Exception as error:
            raise UnrecordableError(_reason(error)) from error

    def decode(self, data: Any, what: str) -> Any:
        try:
            return data if self._adapter is None else self._adapter.validate_python(data)
        except Exception as error:
            raise DecodeError(f"{what} does not have its declared type: {_reason(error)}") from error

    def _data(self, value: Any, *, is_given: bool = True) -> Any:
        """Refuses a value that would come back changed. JSON may be given for a value of the declared type."""
        assert self._adapter is not None
        data = self._dump(self._adapter, value)
        restored = self._adapter.validate_python(data)
        if restored is value or difference(value, restored) is None:
            return data
        if path := difference(value, restored, from_json=is_given):
            raise ValueError(
                f"`{path}` does not come back equal from its JSON; "
                "give it an exact type that is read as it is written"
            )
        return self._data(restored, is_given=False)


def _reason(error: Exception) -> str:
    if not hasattr(error, "errors"):
        return str(error).rpartition("Error calling function `")[2].split("`: ", 1)[-1]
    problems = [(".".join(map(str, one["loc"])), one["msg"]) for one in error.errors()[:3]]
    return "; ".join(f"in `{path}`, {message}" if path else message for path, message in problems)


_PLAIN = [Codec(Any, "", accept, True) for accept in Accept]
_cached = lru_cache(maxsize=1024)(lambda _spelling, *arguments: Codec(*arguments))


def codec_of(annotation: Any, accept: Accept, *, module: str = "", checks: bool = True) -> Codec:
    """None stands for no declared type."""
    if annotation is None or annotation is Any:
        return _PLAIN[accept]
    try:
        hash(annotation)
    except TypeError:
        return Codec(annotation, module, accept, checks)
    # Unions are equal whatever their order, which matters here.
    spelling = "" if type(annotation) is type else repr(annotation)
    return _cached(spelling, annotation, module, accept, checks)


class Rules(NamedTuple):
    """How a run treats values. They are fixed at its start, so that a replay sees the same values."""

    typed: bool = True
    """Whether annotations are followed."""
    strict: bool = True
    """False in a run without a marker, whose code may rely on what the package tolerated at its start."""

    def codec(self, annotation: Any, module: str = "", *, leaves: bool = False) -> Codec:
        """A value that `leaves` the function does not come back to it."""
        if self.typed and self.strict:
            accept = Accept.TUPLES if leaves else Accept.EXACT
        else:
            accept = Accept.CLASSES if self.typed and leaves else Accept.COERCED
        return codec_of(annotation, accept, module=module, checks=self.strict)

    def for_unknown_receiver(self) -> Codec:
        """The receiver's own annotation restores the value."""
        return codec_of(None, Accept.CLASSES if self.typed else Accept.COERCED)
