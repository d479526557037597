"""The tables of an app."""

import json
from collections.abc import Callable
from functools import partial
from typing import Any, Generic, TypeVar, cast, overload

from ._conversion import Codec
from ._errors import DecodeError
from ._json import dumps, fresh
from ._replay import Replay, value_of
from ._values import LEAVES, difference

V = TypeVar("V")


class Table(Generic[V]):
    """Rows of JSON values by key. Each access is atomic. None stands for an absent row.

    Keys are strings or integers. A row that is changed but not stored fails the commit, or else the function
    unless it is returned.

    A row may outlive its class. `replace` compares values, not their JSON. If a function reads a row and
    writes it with the same type, the keys that the class lacks are kept; delete the row first to erase them.
    A list whose items have such keys can only be appended to.
    """

    # Without this, Python would iterate by reading the keys 0, 1, 2 and so on.
    __iter__ = None

    def __init__(self, name: str, replay: Replay, codec: Codec) -> None:
        self._name = name
        self._replay = replay
        self._codec = codec

    @overload
    def get(self, key: str | int) -> V | None: ...
    @overload
    def get(self, key: str | int, default: V) -> V: ...
    def get(self, key: str | int, default: V | None = None) -> V | None:
        """Reads a row."""
        data = self._read(key)
        stored = None if data is None else lambda: self._decoded(key, data)
        value = default if stored is None else stored()
        if self._replay.rules.strict:
            self._replay.rows.watch((self._name, key), value, stored)
        return value

    def add(self, key: str | int, amount: int) -> int:
        """Adds to a 64-bit integer, which starts at 0. Returns the sum."""
        return cast(int, self._step("add", key, amount=lambda: dumps(amount)))

    def replace(self, key: str | int, expected: V | None, value: V | None) -> bool:
        """Writes a row if it has the expected value. Returns whether it had."""
        write, data = self._writer(key, value), None
        if self._step("replace", key, expected=lambda: self._encoded(expected), value=write):
            return True
        # An equal row may have other JSON, as when its class has gained a field.
        while self._codec.is_typed and self._replay.rules.strict and type(expected) not in LEAVES:
            tried, data = data, self._read(key)
            if data is None or data == tried or not self._is_equal(key, data, expected):
                break
            if self._step("replace", key, expected=partial(dumps, data), value=write):
                return True
        return False

    def __getitem__(self, key: str | int) -> V:
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __contains__(self, key: str | int) -> bool:
        return self._step("get", key) is not None

    def __setitem__(self, key: str | int, value: V) -> None:
        self._step("put", key, value=self._writer(key, value))

    def __delitem__(self, key: str | int) -> None:
        self._step("put", key, value=self._writer(key, None))

    def _read(self, key: str | int) -> Any:
        data = self._step("get", key)
        if self._replay.rules.strict:
            self._replay.rows.sources[self._name, key] = (self._codec, data)
        return data

    def _writer(self, key: str | int, value: V | None) -> Callable[[], str]:
        """A row that was read with this type keeps the keys that the type lacks."""
        rows, place = self._replay.rows, (self._name, _plain_key(key))
        rows.passed_on(value, place)
        if place in rows.sources and (value is None or rows.sources[place][0] is not self._codec):
            del rows.sources[place]
        return lambda: self._encoded(value, rows.sources.get(place, (None, None))[1])

    def _is_equal(self, key: str | int, data: Any, expected: V | None) -> bool:
        try:
            row, other = (self._decoded(key, one) for one in (data, json.loads(self._encoded(expected))))
        except DecodeError:
            return False
        return row == other or not difference(row, other)

    def _encoded(self, value: V | None, over: Any = None) -> str:
        return "null" if value is None else self._codec.encode(value, over)

    def _decoded(self, key: str | int, data: Any) -> V:
        return cast(V, self._codec.decode(fresh(data), f"the row {key!r} of `{self._name}`"))

    def _step(self, kind: str, key: str | int, **fields: Callable[[], str]) -> Any:
        key = _plain_key(key)

        def command() -> str:
            head = dumps({"do": kind, "table": self._name, "key": key})[:-1]
            return head + "".join(f',"{name}":{write()}' for name, write in fields.items()) + "}"

        record = self._replay.step(f"{kind} {self._name}", command, key=key, waits=kind != "put")
        return value_of(record) if record else None


def _plain_key(key: str | int) -> str | int:
    if not isinstance(key, str | int):
        raise TypeError(f"a row's key must be a str or an int, not {type(key).__name__}")
    return str.__str__(key) if isinstance(key, str) else key
