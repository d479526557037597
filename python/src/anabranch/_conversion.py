"""Converts values to and from JSON, as their annotations and the rules of their run say."""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple

from ._errors import DecodeError, UnrecordableError
from ._json import dumps, fresh
from ._values import Accept, check_bytes, difference, is_model, plain, within


class Codec:
    """Raises `TypeError` if the annotation cannot be honoured. Without `checks`, it only converts."""

    def __init__(self, annotation: Any, module: str, accept: Accept, checks: bool) -> None:
        self._accept = accept
        self._checks = checks
        self._adapter = None
        if annotation is not Any:
            # Importing pydantic takes a tenth of a second, which most clients need not pay.
            from ._schema import adapter_of, dump

            self._adapter, self._dump = adapter_of(annotation, module, accept, checks), dump

    @property
    def is_typed(self) -> bool:
        return self._adapter is not None

    def encode(self, value: Any, over: Any = None) -> str:
        """`over` is the JSON that the value replaces. Keys in it that the type lacks are kept."""
        try:
            if self._adapter is not None:
                data = self._data(value)
                return dumps(self._merged(data, over) if isinstance(over, dict | list) else data)
            if self._accept is Accept.CLASSES:
                for model in (part for part in within(value) if is_model(type(part))):
                    codec_of(type(model), self._accept, checks=self._checks).encode(model)
                    if self._checks:
                        check_bytes(model)
            return dumps(plain(value, self._accept))
        except Exception as error:
            raise UnrecordableError(_reason(error)) from error

    def decode(self, data: Any, what: str, *, is_foreign: bool = False) -> Any:
        """Data `is_foreign` if it may have been written without this type."""
        if self._adapter is None:
            return data
        try:
            value = self._adapter.validate_python(data)
            if is_foreign and self._checks:
                check_bytes(value)
            return value
        except Exception as error:
            raise DecodeError(f"{what} does not have its declared type: {_reason(error)}") from error

    def _data(self, value: Any, *, is_given: bool = True) -> Any:
        """Refuses a value that would come back changed. JSON may be given for a value of the declared type."""
        assert self._adapter is not None
        data = self._dump(self._adapter, value)
        restored = self._adapter.validate_python(fresh(data))
        if restored is value or difference(value, restored, exact=self._checks) is None:
            return data
        if path := difference(value, restored, from_json=is_given, exact=self._checks):
            raise ValueError(
                f"`{path}` does not come back equal from its JSON; "
                "it needs exactly its declared type and fields, and no state that JSON lacks"
            )
        return self._data(restored, is_given=False)

    def _merged(self, data: Any, stored: Any) -> Any:
        assert self._adapter is not None
        read = self._adapter.validate_python
        merged = _with_unknown(data, stored, self._dump(self._adapter, read(fresh(stored))))
        # A key that changes the value is not unknown: it may be the former name of a field.
        with suppress(ValueError):
            if merged != data and not difference(read(fresh(merged)), read(fresh(data))):
                return merged
        return data


def _with_unknown(new: Any, stored: Any, known: Any) -> Any:
    """Adds to `new` the keys that `stored` has and `known` lacks."""
    if stored == known or not type(new) is type(stored) is type(known):
        return new
    if type(new) is dict:
        kept = {key: _with_unknown(new[key], stored.get(key), known.get(key)) for key in new}
        return {key: stored[key] for key in stored if key not in known} | kept
    if type(new) is list and (items := list(map(_with_unknown, known, stored, known))) != known:
        if new[: len(known)] != known:
            raise ValueError(
                "the write would erase keys that a list's stored items have and their type lacks; "
                "declare these fields, or delete the row first"
            )
        return items + new[len(known) :]
    return new


def _reason(error: Exception) -> str:
    if not hasattr(error, "errors"):
        return (
            str(error)
            .rpartition("Error calling function `")[2]
            .split("`: ", 1)[-1]
            .removeprefix("ValueError: ")
        )
    problems = [(".".join(map(str, one["loc"])), one["msg"]) for one in error.errors()[:3]]
    return "; ".join(f"in `{path}`, {message}" if path else message for path, message in problems)


_PLAIN = [[Codec(Any, "", accept, checks) for checks in (False, True)] for accept in Accept]
_cached = lru_cache(maxsize=1024)(lambda _spelling, *arguments: Codec(*arguments))


def codec_of(annotation: Any, accept: Accept, *, module: str = "", checks: bool = True) -> Codec:
    """None stands for no declared type."""
    if annotation is None or annotation is Any:
        return _PLAIN[accept][checks]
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
        return codec_of(None, Accept.CLASSES if self.typed else Accept.COERCED, checks=self.strict)
