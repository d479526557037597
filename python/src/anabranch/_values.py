"""Python values by their classes: their JSON forms, their parts, and whether two are the same."""

import base64
import dataclasses
import re
import sys
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any
from uuid import UUID

from ._json import dumps

LEAVES = frozenset({type(None), bool, int, float, str})
BASE64 = re.compile(rb"[A-Za-z0-9+/]+={0,2}")
USE_BASE64 = "give the model `ser_json_bytes` and `val_json_bytes` of 'base64', or use a dataclass"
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
        return [item if type(item) in LEAVES else plain(item, accept) for item in value]
    if cls is dict or coerces and isinstance(value, dict):
        data = {
            key if type(key) is str else _key(key, accept): item
            if type(item) in LEAVES
            else plain(item, accept)
            for key, item in value.items()
        }
        if len(data) != len(value):
            raise ValueError("two keys of a dict are the same string in JSON")
        return data
    if coerces and isinstance(value, str | int | float):
        return value
    if accept is Accept.CLASSES:
        if isinstance(value, Enum):
            return plain(value.value)
        if is_model(cls):
            try:
                return value.model_dump(mode="json", by_alias=True, round_trip=True)
            except UnicodeDecodeError:
                raise ValueError(f"`bytes` in {cls.__name__} are not UTF-8; {USE_BASE64}") from None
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
    if cls is dict or cls is list:
        return value if cls is dict else dict(enumerate(value))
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


def within(value: Any) -> Iterator[Any]:
    """The value and all that it holds, except JSON's leaves. Each object comes once."""
    pending, seen = [value], {}
    while pending:
        if type(part := pending.pop()) not in LEAVES and id(part) not in seen:
            seen[id(part)] = part
            yield part
            pending += part if isinstance(part, set | frozenset | Mapping) else ()
            pending += (parts(part) or {}).values()


def check_bytes(value: Any) -> None:
    """A model has `bytes` as UTF-8, and all else has Base64. Sender and receiver may not mean the same."""
    for model in (part for part in within(value) if is_model(type(part))):
        for one in within(model):
            is_base64 = isinstance(one, bytes) and len(one) % 4 == 0 and BASE64.fullmatch(one)
            if is_base64 and f'"{one.decode()}"' in dumps(plain(model)):
                raise ValueError(f"{one!r:.60} in {type(model).__name__} may be text or Base64; {USE_BASE64}")


def difference(
    one: Any, other: Any, *, from_json: bool = False, exact: bool = False, path: str = "value"
) -> str | None:
    """The path of the first difference. With `from_json`, JSON in `one` may stand for another type.

    With `exact`, such JSON must lose nothing, and state that JSON does not hold counts too.
    """

    def first(one: Any, other: Any, path: str, in_model: bool) -> str | None:
        cls = type(one)
        is_same = cls is type(other)
        if is_same and cls in LEAVES:
            return None if one == other else path
        stands_in = (
            from_json and not is_same and (cls in LEAVES or cls in (list, dict) and has_form(type(other)))
        )
        if stands_in and exact and getattr(other, "__pydantic_root_model__", False):
            return first(one, other.root, path, in_model)
        ours, theirs = parts(one), parts(other)
        if stands_in and (not exact or ours is None or theirs is None):
            return path if exact and isinstance(other, bytes) else None
        if ours is None or theirs is None:
            return None if ours is theirs and _is_equal(one, other) else path
        # An annotation may turn one builtin container into another, but a model has done so already.
        if not is_same and (has_form(cls) or exact and in_model and not isinstance(one, Mapping)):
            return path
        if exact and is_same and _differs_in_state(one, other):
            return path
        if stands_in:
            fields = getattr(type(other), "model_fields", {})
            theirs = {**theirs, **{fields[name].alias: theirs[name] for name in fields if name in theirs}}
        elif len(ours) != len(theirs):
            return path
        elif from_json and ours.keys() != theirs.keys() and all(type(key) is str for key in ours):
            if exact and any(isinstance(key, bytes) for key in theirs):
                return path
            theirs = dict(zip(sorted(ours), theirs.values(), strict=True))
        in_model = in_model or is_model(cls)
        for key, part in ours.items():
            if (
                found := first(part, theirs[key], f"{path}.{key}", in_model)
                if key in theirs
                else f"{path}.{key}"
            ):
                return found
        return None

    return first(one, other, path, False)


def _differs_in_state(one: Any, other: Any) -> bool:
    """Whether two containers of one class differ in more than their parts."""
    if isinstance(one, OrderedDict):
        return list(one) != list(other)
    name = (
        "__pydantic_private__"
        if is_model(type(one))
        else "maxlen"
        if isinstance(one, deque)
        else "default_factory"
    )
    return bool(difference(getattr(one, name, None), getattr(other, name, None)))


def _is_equal(one: Any, other: Any) -> bool:
    if isinstance(one, datetime) and isinstance(other, datetime):
        # In the repeated hour, `==` is false for the same instant in two time zones.
        return one.utcoffset() == other.utcoffset() and one.replace(tzinfo=None) == other.replace(tzinfo=None)
    if isinstance(one, Decimal):
        return isinstance(other, Decimal) and one.compare_total(other) == 0
    equals: Any = type(one).__eq__
    if type(one) is type(other) and equals(one, other) is NotImplemented:
        # The class compares by identity.
        return getattr(one, "__dict__", None) == getattr(other, "__dict__", None)
    return bool(one == other)
