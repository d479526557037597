"""Final errors as records: a message in `error`, and the class and attributes in `detail`."""

import json
import sys
from contextlib import suppress
from types import MemberDescriptorType
from typing import Any

from ._conversion import Codec, codec_of
from ._errors import CLASSES, LOCAL_CLASSES, FinalError, UnrecordableError, class_name
from ._json import dumps, fresh
from ._values import Accept, has_form

UNRECORDABLE = {"unrecordable": True}
# The attribute in which a restored error keeps its record. Its class may be unknown here, and known to a caller.
ORIGIN = "_anabranch_record"

CONTAINERS: dict[str, Any] = {"list": list, "tuple": tuple, "dict": dict}


def printable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()


def record_of(error: FinalError) -> dict[str, Any]:
    if ORIGIN in vars(error):
        return dict(vars(error)[ORIGIN])
    record: dict[str, Any] = {"error": printable(str(error))}
    if type(error) is not FinalError:
        classes = [
            cls for cls in type(error).__mro__ if issubclass(cls, FinalError) and cls is not FinalError
        ]
        args = [_tagged(value) for value in error.args]
        record["detail"] = {
            "classes": [class_name(cls) for cls in classes],
            "args": args if all(args) else [[None, record["error"]]],
            "attributes": {
                name: tagged for name, value in _attributes(error).items() if (tagged := _tagged(value))
            },
        }
    return record


def error_of(record: dict[str, Any]) -> Exception:
    """Restores an error without calling its `__init__`, whose parameters are unknown."""
    message, detail = record["error"], record.get("detail")
    if detail == UNRECORDABLE:
        return UnrecordableError(message)
    error = FinalError(message)
    if detail is None:
        return error
    # A function in another language may attach anything.
    with suppress(AttributeError, LookupError, TypeError, ValueError):
        cls = next(filter(None, map(_known_class, detail["classes"])), FinalError)
        is_exact = cls is _known_class(detail["classes"][0])
        restored = cls.__new__(cls)
        BaseException.__init__(restored, message)
        if is_exact:
            with suppress(LookupError):
                BaseException.__init__(restored, *map(_untagged, detail["args"]))
        for name, value in detail["attributes"].items():
            with suppress(LookupError):
                object.__setattr__(restored, name, _untagged(value))
        error = restored
    vars(error)[ORIGIN] = {"error": message, "detail": detail}
    return error


def _known_class(name: str) -> type[FinalError] | None:
    if found := LOCAL_CLASSES.get({}).get(name) or CLASSES.get(name):
        return found
    # One file is `__main__` where it is run, and has its own name where it is imported.
    module, _, qualified = name.partition(":")
    candidates = [
        cls
        for reference in CLASSES.valuerefs()
        if (cls := reference()) and cls.__qualname__ == qualified and "__main__" in (module, cls.__module__)
    ]
    return candidates[0] if len(candidates) == 1 else None


def _attributes(error: FinalError) -> dict[str, Any]:
    slots = [
        name
        for cls in type(error).__mro__
        if "__slots__" in vars(cls)
        for name, member in vars(cls).items()
        if isinstance(member, MemberDescriptorType)
    ]
    return vars(error) | {name: getattr(error, name) for name in slots if hasattr(error, name)}


def _tagged(value: object) -> list[Any] | None:
    """A value with its class, unless it is plain JSON. None if the value cannot be recorded."""
    cls = type(value)
    with suppress(TypeError, RecursionError):
        if has_form(cls):
            return [class_name(cls), json.loads(_codec(cls).encode(value))]
        if isinstance(value, list | tuple | dict):
            items = [_tagged(item) for item in (value.items() if isinstance(value, dict) else value)]
            container = next(name for name, container in CONTAINERS.items() if isinstance(value, container))
            return [container, items] if all(items) else None
        return [None, json.loads(dumps(value))]
    return None


def _untagged(tagged: list[Any]) -> Any:
    """Raises `LookupError` if the value's class is not imported. A record never causes an import."""
    tag, data = tagged
    if tag is None:
        return fresh(data)
    if tag in CONTAINERS:
        return CONTAINERS[tag](map(_untagged, data))
    module, _, qualified = tag.partition(":")
    cls: Any = sys.modules[module]
    for name in qualified.split("."):
        cls = vars(cls)[name]
    return _codec(cls).decode(fresh(data), "an attribute")


def _codec(cls: type) -> Codec:
    """An attribute that fails a check would be lost, so none is made."""
    return codec_of(cls, Accept.COERCED, checks=False)
