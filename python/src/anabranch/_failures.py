"""Final errors as records: a message in `error`, and the class and attributes in `detail`."""

import json
from contextlib import suppress
from typing import Any

from ._codecs import SCALARS
from ._errors import CLASSES, LOCAL_CLASSES, FinalError, UnrecordableError, class_name
from ._json import dumps, fresh

UNRECORDABLE = {"unrecordable": True}
# The attribute in which a restored error keeps its record. Its class may be unknown here, and known to a caller.
ORIGIN = "_anabranch_record"

_SCALARS_BY_NAME = {cls.__name__: codec for cls, codec in SCALARS.items()}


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
            "attributes": {name: tagged for name, value in vars(error).items() if (tagged := _tagged(value))},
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
        BaseException.__init__(restored, *(map(_untagged, detail["args"]) if is_exact else [message]))
        vars(restored).update({name: _untagged(value) for name, value in detail["attributes"].items()})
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


def _tagged(value: object) -> list[Any] | None:
    """A value with the name of its scalar type, if it has one. None if the value cannot be recorded."""
    try:
        if scalar := SCALARS.get(type(value)):
            return [type(value).__name__, scalar.encode(value)]
        return [None, json.loads(dumps(value))]
    except UnrecordableError:
        return None


def _untagged(tagged: list[Any]) -> Any:
    tag, value = tagged
    return fresh(value) if tag is None else _SCALARS_BY_NAME[tag].decode(value)
