"""The tables of an app."""

from typing import Any, Generic, TypeVar, cast, overload

from ._conversion import Codec
from ._json import dumps, fresh
from ._replay import Replay, value_of

V = TypeVar("V")


class Table(Generic[V]):
    """Rows of JSON values by key. Each access is one atomic step. None stands for an absent row."""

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
        data, what = self._step("get", key), f"the row {key!r} of `{self._name}`"
        stored = None if data is None else lambda: cast(V, self._codec.decode(fresh(data), what))
        value = default if stored is None else stored()
        if self._replay.rules.strict:
            self._replay.rows.watch((self._name, key), value, stored)
        return value

    def add(self, key: str | int, amount: int) -> int:
        """Adds to a 64-bit integer, which starts at 0. Returns the sum."""
        return cast(int, self._step("add", key, amount=amount))

    def replace(self, key: str | int, expected: V | None, value: V | None) -> bool:
        """Writes a row if it has the expected value. Returns whether it had."""
        return cast(bool, self._step("replace", key, expected=expected, value=value))

    def __getitem__(self, key: str | int) -> V:
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __contains__(self, key: str | int) -> bool:
        return self._step("get", key) is not None

    def __setitem__(self, key: str | int, value: V) -> None:
        self._step("put", key, value=value)

    def __delitem__(self, key: str | int) -> None:
        self._step("put", key, value=None)

    def _step(self, kind: str, key: str | int, **fields: Any) -> Any:
        if not isinstance(key, str | int):
            raise TypeError(f"a row's key must be a str or an int, not {type(key).__name__}")
        key = str.__str__(key) if isinstance(key, str) else key

        def command() -> str:
            head = dumps({"do": kind, "table": self._name, "key": key})[:-1]
            return head + "".join(f',"{name}":{self._field(name, fields[name])}' for name in fields) + "}"

        if "value" in fields:
            self._replay.rows.passed_on(fields["value"], (self._name, key))
        record = self._replay.step(f"{kind} {self._name}", command, key=key, waits=kind != "put")
        return value_of(record) if record else None

    def _field(self, name: str, value: Any) -> str:
        return dumps(value) if value is None or name == "amount" else self._codec.encode(value)
