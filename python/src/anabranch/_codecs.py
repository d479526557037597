"""Conversions between Python values and plain JSON, one class for each kind of annotation."""

from __future__ import annotations

import base64
import dataclasses
import json
import sys
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property
from typing import Any
from uuid import UUID


class Codec:
    """Leaves values as they are. Subclasses convert them, and raise if a value does not fit."""

    converts = False

    def __init__(self, test: Callable[[Any], bool] = lambda _: True) -> None:
        self._test = test

    def encode(self, value: Any) -> Any:
        return value

    def decode(self, data: Any) -> Any:
        return data

    def holds(self, value: Any) -> bool:
        """Whether a union encodes the value with this member."""
        return self._test(value)

    def fits(self, data: Any) -> bool:
        """Whether a union decodes the JSON with this member."""
        return self._test(data)


PLAIN = Codec()


class Instance(Codec):
    """The instances of one class. JSON that decodes to an instance may stand for it."""

    converts = True

    def __init__(self, cls: Any, encode: Callable[[Any], Any], decode: Callable[[Any], Any]) -> None:
        self.cls = cls
        self._encode = encode
        self._decode = decode

    def encode(self, value: Any) -> Any:
        if self.holds(value):
            return self._encode(value)
        if isinstance(value, dict | list | str | int | float):
            return self._encode(self.decode(value))
        raise TypeError(f"expected {self.cls.__name__}, not {type(value).__name__}")

    def decode(self, data: Any) -> Any:
        try:
            return self._decode(data)
        except Exception as error:
            raise ValueError(f"{data!r:.60} is no {self.cls.__name__}: {error}") from error

    def holds(self, value: Any) -> bool:
        # A subclass would come back as its base class, without its own fields.
        return type(value) is self.cls

    def fits(self, data: Any) -> bool:
        try:
            self.decode(data)
        except ValueError:
            return False
        return True


class Scalar(Instance):
    """Libraries return their own subclasses of these classes."""

    def holds(self, value: Any) -> bool:
        return isinstance(value, self.cls) and not (self.cls is date and isinstance(value, datetime))


def _iso(cls: type[date | time]) -> Scalar:
    # Python 3.10 does not parse the suffix Z.
    return Scalar(cls, lambda value: value.isoformat(), lambda text: cls.fromisoformat(_offset(text)))


def _offset(text: str) -> str:
    return text[:-1] + "+00:00" if expect(text, str).endswith("Z") else text


def expect(value: Any, *classes: type) -> Any:
    if not isinstance(value, classes):
        raise TypeError(f"expected {classes[0].__name__}, not {type(value).__name__}")
    return value


SCALARS: dict[type, Scalar] = {
    datetime: _iso(datetime),
    date: _iso(date),
    time: _iso(time),
    timedelta: Scalar(timedelta, timedelta.total_seconds, lambda seconds: timedelta(seconds=seconds)),
    Decimal: Scalar(Decimal, str, lambda data: Decimal(str(expect(data, str, int, float)))),
    UUID: Scalar(UUID, str, lambda text: UUID(expect(text, str))),
    bytes: Scalar(
        bytes,
        lambda value: base64.b64encode(value).decode(),
        lambda text: base64.b64decode(text, validate=True),
    ),
}

CHANGES = "does not come back equal from its JSON"
NO_STABLE_DEFAULT = "its default would differ on replay"


def enumeration(cls: type[Enum], members: Sequence[Enum] = ()) -> Codec:
    """With `members`, only those are decoded."""

    def decode(data: Any) -> Enum:
        member = cls(tuple(data) if isinstance(data, list) else data)
        if members and member not in members:
            raise ValueError(f"expected one of {members}")
        return member

    return Instance(cls, lambda member: member.value, decode)


def pydantic_model(cls: Any) -> Codec:
    def encode(model: Any) -> Any:
        data = model.model_dump(mode="json", by_alias=True, round_trip=True)
        if (field := _difference(model, decode(data), cls.__name__)) is not None:
            raise ValueError(f"`{field}` {CHANGES}; give it an exact type that is read as it is written")
        return data

    def decode(data: Any) -> Any:
        text = json.dumps(data)
        model = cls.model_validate_json(text)
        if (field := _difference(model, cls.model_validate_json(text), cls.__name__)) is not None:
            raise ValueError(f"`{field}` is missing, and {NO_STABLE_DEFAULT}")
        return model

    return Instance(cls, encode, decode)


def _difference(one: Any, other: Any, path: str) -> str | None:
    """The path of the first difference between two models. Excluded fields do not count."""
    if isinstance(one, sys.modules["pydantic"].BaseModel):
        if type(one) is not type(other):
            return path
        excluded = {name for name, field in type(one).model_fields.items() if field.exclude}
        one, other = (
            {
                name: value
                for name, value in (vars(model) | (model.model_extra or {})).items()
                if name not in excluded
            }
            for model in (one, other)
        )
    elif isinstance(one, list | tuple) and isinstance(other, list | tuple):
        one, other = dict(enumerate(one)), dict(enumerate(other))
    if not (isinstance(one, dict) and isinstance(other, dict) and one.keys() == other.keys()):
        return None if one == other else path
    return next(filter(None, (_difference(one[key], other[key], f"{path}.{key}") for key in one)), None)


class Dataclass(Instance):
    """An object with a key for each field. Unknown keys are ignored, so that a field can be removed."""

    def __init__(self, cls: Any, codecs: Callable[[], dict[str, Codec]]) -> None:
        super().__init__(cls, self._checked_object, self._checked_instance)
        self._has_own_code = hasattr(cls, "__post_init__") or not cls.__dataclass_params__.init
        self._make_codecs = codecs

    @cached_property
    def _codecs(self) -> dict[str, Codec]:
        # Not in `__init__`, because a class may contain itself.
        return self._make_codecs()

    def fits(self, data: Any) -> bool:
        codecs = self._codecs
        is_object = isinstance(data, dict) and all(
            key in codecs and codecs[key].fits(data[key]) for key in data
        )
        return is_object and super().fits(data)

    def _checked_object(self, value: Any) -> dict[str, Any]:
        data = self._to_object(value)
        if self._has_own_code and self._to_object(self._from_object(data)) != data:
            raise ValueError(f"this {self.cls.__name__} {CHANGES}, because its initialiser changes it again")
        return data

    def _checked_instance(self, data: Any) -> Any:
        instance = self._from_object(data)
        if self._has_own_code and self._to_object(self._from_object(data)) != self._to_object(instance):
            raise ValueError("its initialiser would give another value on replay")
        return instance

    def _to_object(self, value: Any) -> dict[str, Any]:
        return {name: _at(name, codec.encode, getattr(value, name)) for name, codec in self._codecs.items()}

    def _from_object(self, data: Any) -> Any:
        expect(data, dict)
        values = {
            name: _at(name, codec.decode, data[name]) for name, codec in self._codecs.items() if name in data
        }
        fields = dataclasses.fields(self.cls)
        for field in fields:
            factory = field.default_factory
            if field.name not in values and factory is not dataclasses.MISSING:
                default = factory()
                if default != factory() or isinstance(default, date):
                    raise ValueError(f"`{field.name}` is missing, and {NO_STABLE_DEFAULT}")
        derived = {
            field.name: values.pop(field.name) for field in fields if not field.init and field.name in values
        }
        instance = self.cls(**values)
        for name, value in derived.items():
            object.__setattr__(instance, name, value)
        return instance


def _at(field: str, convert: Callable[[Any], Any], value: Any) -> Any:
    try:
        return convert(value)
    except (TypeError, ValueError) as error:
        raise ValueError(f"in `{field}`, {error}") from error


class Items(Codec):
    """A list or tuple with one codec for all items, or with one for each."""

    converts = True

    def __init__(self, cls: type[list[Any] | tuple[Any, ...]], codecs: Codec | list[Codec]) -> None:
        self._cls = cls
        self._codecs = codecs

    def encode(self, value: Any) -> Any:
        return [codec.encode(item) for codec, item in self._pairs(value)]

    def decode(self, data: Any) -> Any:
        return self._cls(codec.decode(item) for codec, item in self._pairs(data))

    def holds(self, value: Any) -> bool:
        return self._has_shape(value) and all(codec.holds(item) for codec, item in self._pairs(value))

    def fits(self, data: Any) -> bool:
        return self._has_shape(data) and all(codec.fits(item) for codec, item in self._pairs(data))

    def _has_shape(self, items: Any) -> bool:
        return isinstance(items, list | tuple) and (
            isinstance(self._codecs, Codec) or len(items) == len(self._codecs)
        )

    def _pairs(self, items: Sequence[Any]) -> list[tuple[Codec, Any]]:
        expect(items, list, tuple)
        if isinstance(self._codecs, Codec):
            return [(self._codecs, item) for item in items]
        if len(items) != len(self._codecs):
            raise ValueError(f"expected {len(self._codecs)} items, not {len(items)}")
        return list(zip(self._codecs, items, strict=True))


class Entries(Codec):
    """A dict. JSON has only strings as keys, so a number or a bool is written as text."""

    converts = True

    def __init__(self, keys: Codec, values: Codec, has_number_keys: bool) -> None:
        self._keys = keys
        self._values = values
        self._has_number_keys = has_number_keys

    def encode(self, value: Any) -> Any:
        entries = expect(value, dict, Mapping).items()
        return {self._keys.encode(key): self._values.encode(item) for key, item in entries}

    def decode(self, data: Any) -> Any:
        return {self._key(key): self._values.decode(item) for key, item in expect(data, dict).items()}

    def holds(self, value: Any) -> bool:
        return isinstance(value, Mapping) and all(map(self._values.holds, value.values()))

    def fits(self, data: Any) -> bool:
        return isinstance(data, dict) and all(map(self._values.fits, data.values()))

    def _key(self, key: str) -> Any:
        return self._keys.decode(expect(json.loads(key), int, float) if self._has_number_keys else key)


class Fields(Codec):
    """A `TypedDict`. Its keys are not checked."""

    converts = True

    def __init__(self, codecs: Callable[[], dict[str, Codec]]) -> None:
        super().__init__(lambda value: isinstance(value, dict))
        self._codecs = cache(codecs)

    def encode(self, value: Any) -> Any:
        return {
            key: _at(key, self._codecs().get(key, PLAIN).encode, item)
            for key, item in expect(value, dict).items()
        }

    def decode(self, data: Any) -> Any:
        return {
            key: _at(key, self._codecs().get(key, PLAIN).decode, item)
            for key, item in expect(data, dict).items()
        }


class Union(Codec):
    """JSON is decoded by the first member that it fits. A value that would come back as another is refused."""

    converts = True

    def __init__(self, members: list[Codec]) -> None:
        self._members = members

    def encode(self, value: Any) -> Any:
        member = next((member for member in self._members if member.holds(value)), None)
        if member is None:
            return self._member(value).encode(value)
        data = member.encode(value)
        found = self._member(data)
        if found is not member and (found.converts or member.converts) and found.decode(data) != value:
            raise ValueError(
                f"this {type(value).__name__} would come back as another member of its union; "
                "reorder the members, or use dataclasses with a `Literal` field"
            )
        return data

    def decode(self, data: Any) -> Any:
        return self._member(data).decode(data)

    def holds(self, value: Any) -> bool:
        return any(member.holds(value) for member in self._members)

    def fits(self, data: Any) -> bool:
        return any(member.fits(data) for member in self._members)

    def _member(self, data: Any) -> Codec:
        for member in self._members:
            if member.fits(data):
                return member
        converting = [member for member in self._members if member.converts]
        if len(converting) > 1:
            raise ValueError(f"{data!r:.60} fits no member of its union")
        return converting[0]
