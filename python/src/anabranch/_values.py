"""Python values by their classes: their JSON forms, their parts, and whether two are the same."""

import base64
import dataclasses
import sys
from collections import deque
from collections.abc import Callable, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any
from uuid import UUID

from ._json import dumps

LEAVES = frozenset({type(None), bool, int, float, str})
FORMS: dict[type, Callable[[Any], Any]] = {
    datetime: lambda value: value.isoformat(),
    date: date.isoformat,
    time: time.isoformat,
    timedelta: timedelta.total_seconds,
    Decimal: str,
    UUID: str,
    bytes: lambda value: base64.b64encode(value).decode(),
}


class Accept(IntEnum):
    """What a value without a declared type may contain. Each level includes those before it."""

    EXACT = 0
    """Only what JSON gives back unchanged."""
    TUPLES = 1
    COERCED = 2
    """Subclasses of JSON's types, and keys that become strings."""
    CLASSES = 3
    """Everything that has a JSON form."""


def is_model(cls: type) -> bool:
    return "pydantic" in sys.modules and issubclass(cls, sys.modules["pydantic"].BaseModel)


def has_form(cls: type) -> bool:
    """Whether the class alone says how to restore an instance from JSON."""
    is_record = dataclasses.is_dataclass(cls) or issubclass(cls, tuple) and hasattr(cls, "_fields")
    return cls in FORMS or issubclass(cls, Enum) or is_record or is_model(cls)


def plain(value: Any, accept: Accept = Accept.CLASSES) -> Any:
    """A value as JSON data. Raises `TypeError` or `ValueError`."""
    cls = type(value)
    if cls in LEAVES:
        return value
    coerces = accept >= Accept.COERCED
    if cls is list or cls is tuple and accept >= Accept.TUPLES or coerces and isinstance(value, list | tuple):
        return [plain(item, accept) for item in value]
    if cls is dict or coerces and isinstance(value, dict):
        data = {_key(key, accept): plain(item, accept) for key, item in value.items()}
        if len(data) != len(value):
            raise ValueError("two keys of a dict are the same string in JSON")
        return data
    if coerces and isinstance(value, str | int | float):
        return value
    if accept is Accept.CLASSES:
        if isinstance(value, Enum):
            return plain(value.value)
        if is_model(cls):
            return value.model_dump(mode="json", by_alias=True, round_trip=True)
        if dataclasses.is_dataclass(cls):
            return plain(parts(value))
        for base, form in FORMS.items():
            if isinstance(value, base):
                return form(value)
    raise TypeError(
        f"JSON would not give back a value of the class {cls.__name__}; "
        "convert it, or declare its type with an annotation or `type=`"
    )


def _key(key: Any, accept: Accept) -> str:
    if type(key) is not str and accept < Accept.COERCED:
        raise TypeError(
            f"JSON would give back the key {key!r:.60} as a string; "
            "convert it, or declare a type such as `dict[int, str]` with an annotation or `type=`"
        )
    data = plain(key, accept)
    if isinstance(data, list | dict):
        raise TypeError(f"a {type(key).__name__} cannot be a key in JSON; convert it to a string")
    return str.__str__(data) if isinstance(data, str) else dumps(data)


def parts(value: Any) -> Mapping[Any, Any] | None:
    """The items or fields of a value, without a model's excluded fields. None if it is no container."""
    cls: Any = type(value)
    if cls in LEAVES or isinstance(value, Enum):
        return None
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple | deque):
        return dict(enumerate(value))
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}
    if is_model(cls):
        names = [name for name, field in cls.model_fields.items() if not field.exclude]
        return {name: getattr(value, name, None) for name in names} | dict(value.model_extra or {})
    return None


def difference(one: Any, other: Any, *, from_json: bool = False, path: str = "value") -> str | None:
    """The path of the first difference. With `from_json`, JSON in `one` may stand for another type."""
    cls = type(one)
    if (
        from_json
        and cls is not type(other)
        and (cls in LEAVES or cls in (list, dict) and has_form(type(other)))
    ):
        return None
    ours, theirs = parts(one), parts(other)
    if ours is None or theirs is None:
        return None if ours is theirs and _is_equal(one, other) else path
    # An annotation may turn one builtin container into another, but a record must keep its class.
    if cls is not type(other) and has_form(cls) or len(ours) != len(theirs):
        return path
    if ours.keys() == theirs.keys():
        pairs = [(key, ours[key], theirs[key]) for key in ours]
    elif from_json and all(type(key) is str for key in ours):
        pairs = list(zip(ours, ours.values(), theirs.values(), strict=True))
    else:
        return path
    found = (difference(a, b, from_json=from_json, path=f"{path}.{key}") for key, a, b in pairs)
    return next(filter(None, found), None)


def _is_equal(one: Any, other: Any) -> bool:
    if isinstance(one, datetime) and isinstance(other, datetime):
        # In the repeated hour, `==` is false for the same instant in two time zones.
        return one.utcoffset() == other.utcoffset() and one.replace(tzinfo=None) == other.replace(tzinfo=None)
    if isinstance(one, Decimal):
        return isinstance(other, Decimal) and one.compare_total(other) == 0
    if one.__eq__(other) is NotImplemented and type(one) is type(other):
        # The class compares by identity.
        return getattr(one, "__dict__", None) == getattr(other, "__dict__", None)
    return bool(one == other)
