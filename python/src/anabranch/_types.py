"""Finds the codec of an annotation, and applies it."""

import collections.abc
import dataclasses
import inspect
import sys
import types
import typing
from collections.abc import Callable
from enum import Enum
from functools import cache, lru_cache, partial
from typing import Annotated, Any, Literal, TypeVar, get_args, get_origin, get_type_hints

from ._codecs import (
    PLAIN,
    SCALARS,
    Codec,
    Dataclass,
    Entries,
    Fields,
    Instance,
    Items,
    Union,
    enumeration,
    pydantic_model,
)
from ._errors import DecodeError, UnrecordableError
from ._json import dumps

SEQUENCES = (list, collections.abc.Sequence, collections.abc.MutableSequence)
MAPPINGS = (dict, collections.abc.Mapping, collections.abc.MutableMapping)


def encode(codec: Codec, value: Any, *, by_class: bool = False) -> str:
    """A value as JSON. With `by_class`, parts without a declared type are converted as their class suggests.

    That is for values that leave the function: it would get its own values back with another type.
    """
    try:
        data = codec.encode(value)
    except Exception as error:
        raise UnrecordableError(str(error)) from error
    return dumps(data, _by_class if by_class else None)


def decode(codec: Codec, data: Any, what: str) -> Any:
    try:
        return codec.decode(data)
    except Exception as error:
        raise DecodeError(f"{what} does not have its declared type: {error}") from error


def _by_class(value: Any) -> Any:
    codec = next((codec for codec in SCALARS.values() if codec.holds(value)), None) or codec_of(type(value))
    if not codec.converts:
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    return codec.encode(value)


def codec_of(annotation: Any) -> Codec:
    """None stands for no declared type."""
    if annotation is None:
        return PLAIN
    # Unions are equal whatever their order, which matters here.
    return _codec_of_class(annotation) if type(annotation) is type else _codec(annotation, {})


@lru_cache(maxsize=1024)
def _codec_of_class(cls: type) -> Codec:
    return _codec(cls, {})


def annotated_codec(function: Callable[..., Any], name: str) -> Codec:
    """The codec of one parameter, or of `return`. Other annotations need not be resolvable."""
    while isinstance(function, partial):
        function = function.func
    function = inspect.unwrap(function)
    annotations = getattr(function, "__annotations__", {}) if inspect.isroutine(function) else {}
    if name not in annotations:
        return PLAIN
    holder = types.SimpleNamespace(__annotations__={name: annotations[name]})
    try:
        return codec_of(get_type_hints(holder, getattr(function, "__globals__", {}))[name])
    except NameError as error:
        raise TypeError(
            f"the annotation of `{name}` in `{function.__name__}` cannot be resolved: {error}; "
            "import or define the type at the top level of the module"
        ) from None


def _codec(annotation: Any, variables: dict[Any, Codec]) -> Codec:
    origin, args = get_origin(annotation) or annotation, get_args(annotation)
    if isinstance(annotation, TypeVar):
        return variables.get(annotation, PLAIN)
    if origin is Annotated:
        return _codec(args[0], variables)
    if origin is Literal:
        if all(isinstance(arg, Enum) for arg in args):
            return enumeration(type(args[0]), args)
        return Codec(lambda value: value in args)
    if isinstance(annotation, typing.NewType):
        return _codec(annotation.__supertype__, variables)
    inner = [_codec(arg, variables) for arg in args]
    converts = any(codec.converts for codec in inner)
    if type(origin).__name__ == "TypeAliasType":
        return _alias(origin, dict(zip(origin.__type_params__, inner, strict=False)), variables)
    if origin in (typing.Union, types.UnionType):
        return Union(inner) if converts else Codec(lambda value: any(codec.holds(value) for codec in inner))
    if origin in SEQUENCES and converts:
        return Items(list, inner[0])
    if origin is tuple:
        return Items(tuple, (inner or [PLAIN])[0] if not args or args[-1] is ... else inner)
    if origin in MAPPINGS and args and (converts or _is_number(args[0])):
        return Entries(inner[0], inner[1], _is_number(args[0]))
    return _class(origin, inner) if isinstance(origin, type) else PLAIN


def _alias(alias: Any, arguments: dict[Any, Codec], variables: dict[Any, Codec]) -> Codec:
    # Where an alias refers to itself, as one for JSON does, values are left as they are.
    return variables.get(alias) or _codec(alias.__value__, {**variables, **arguments, alias: PLAIN})


def _class(cls: type, arguments: list[Codec]) -> Codec:
    if cls in SCALARS:
        return SCALARS[cls]
    if issubclass(cls, Enum):
        return enumeration(cls)
    if dataclasses.is_dataclass(cls):
        variables = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))

        def fields() -> dict[str, Codec]:
            hints = get_type_hints(cls)
            return {field.name: _codec(hints[field.name], variables) for field in dataclasses.fields(cls)}

        return Dataclass(cls, fields)
    if typing.is_typeddict(cls):
        return Fields(lambda: {name: codec_of(hint) for name, hint in get_type_hints(cls).items()})
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        return _named_tuple(cls)
    if "pydantic" in sys.modules and issubclass(cls, sys.modules["pydantic"].BaseModel):
        return pydantic_model(cls)
    if cls is float:
        return Codec(lambda value: isinstance(value, int | float))
    if cls in (type(None), bool, int, str):
        return Codec(lambda value: isinstance(value, cls))
    if cls in SEQUENCES:
        return Codec(lambda value: isinstance(value, list | tuple))
    if cls in MAPPINGS or issubclass(cls, dict):
        return Codec(lambda value: isinstance(value, dict))
    return PLAIN


def _named_tuple(cls: Any) -> Codec:
    @cache
    def items() -> Codec:
        hints = get_type_hints(cls)
        return Items(list, [codec_of(hints.get(name)) for name in cls._fields])

    return Instance(cls, lambda value: items().encode(value), lambda data: cls(*items().decode(data)))


def _is_number(annotation: Any) -> bool:
    annotation = getattr(annotation, "__supertype__", annotation)
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        return all(isinstance(member.value, int) for member in annotation)
    return annotation in (int, float, bool)
