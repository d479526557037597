"""Notices a row that a function has read, changed and not stored."""

from collections import defaultdict
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

from ._errors import UnrecordableError
from ._values import difference, parts, within

Place = tuple[str, str | int]


@dataclass(eq=False)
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
        self.sources: dict[Place, tuple[object, Any]] = {}
        """The codec and the JSON of each row's last read."""
        self._by_id: dict[int, _Read] = {}
        self._by_place: dict[Place, set[_Read]] = defaultdict(set)

    def watch(self, place: Place, value: Any, stored: Callable[[], Any] | None) -> None:
        """`stored` gives the value again, as it was read. Without it, the value is copied."""
        if parts(value) is not None or isinstance(value, set):
            read = self._by_id[id(value)] = _Read(place, value, stored or (lambda: None))
            self.reads.append(read)
            self._by_place[place].add(read)
            if stored is None:
                read.settle()

    def passed_on(self, value: Any, place: Place | None = None) -> None:
        """The rows in this value are stored, sent or returned.

        A write to `place` supersedes its only read. Of several, it may stem from one and lose another's change.
        """
        reads = self._by_place.pop(place, set()) if place else set()
        for read in reads:
            if len(reads) == 1 or value is None or _has_changes(value, read.stored(), read.value):
                read.settle()
        for part in within(value) if self._by_id else ():
            if read_of_part := self._by_id.get(id(part)):
                read_of_part.settle()
                self._by_place[read_of_part.place].add(read_of_part)

    def check(self, since: int = 0) -> None:
        for read in self.reads[since:]:
            if difference(read.value, read.stored()):
                table, key = read.place
                raise UnrecordableError(
                    f"the row {key!r} of `{table}` was changed and not stored; "
                    "assign the changed value to the row, or change a copy"
                )


def _has_changes(value: Any, before: Any, after: Any) -> bool:
    """Whether the value equals `after` wherever that differs from `before`."""
    ours, old, new = parts(value), parts(before), parts(after)
    if ours is None or old is None or new is None:
        return not difference(before, after) or not difference(after, value)
    return all(_has_changes(*(one.get(key, ...) for one in (ours, old, new))) for key in {*old, *new})
