"""Notices a row that a function has read, changed and not stored."""

from collections import defaultdict
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

from ._errors import UnrecordableError
from ._values import difference, parts

Place = tuple[str, str | int]


@dataclass
class _Read:
    place: Place
    value: Any
    stored: Callable[[], Any]

    def settle(self) -> None:
        copy = deepcopy(self.value)
        self.stored = lambda: copy


class Rows:
    """The mutable values that one execution has read from tables."""

    def __init__(self) -> None:
        self.reads: list[_Read] = []
        self._by_id: dict[int, _Read] = {}
        self._by_place: dict[Place, list[_Read]] = defaultdict(list)

    def watch(self, place: Place, value: Any, stored: Callable[[], Any] | None) -> None:
        """`stored` gives the value again, as it was read. Without it, the value is copied."""
        if parts(value) is not None or isinstance(value, set):
            read = self._by_id[id(value)] = _Read(place, value, stored or (lambda: None))
            self.reads.append(read)
            self._by_place[place].append(read)
            if stored is None:
                read.settle()

    def passed_on(self, value: Any, place: Place | None = None) -> None:
        """The rows in this value are stored, sent or returned. A write to `place` supersedes its reads."""
        for read in self._by_place.pop(place, []) if place else []:
            read.settle()
        pending, seen = [value] if self._by_id else [], set()
        while pending:
            if id(part := pending.pop()) not in seen:
                seen.add(id(part))
                if read_of_part := self._by_id.get(id(part)):
                    read_of_part.settle()
                    self._by_place[read_of_part.place].append(read_of_part)
                pending += (parts(part) or {}).values()

    def check(self, since: int = 0) -> None:
        for read in self.reads[since:]:
            if difference(read.value, read.stored()):
                table, key = read.place
                raise UnrecordableError(
                    f"the row {key!r} of `{table}` was changed and not stored; "
                    "assign the changed value to the row, or change a copy"
                )
