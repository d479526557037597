"""Values as the service records them."""

import json
import re
from datetime import timedelta
from typing import Any

from ._errors import UnrecordableError

# The service parses 128 levels, and its messages put a value up to three levels deep.
DEPTH = 124
INTEGERS = range(-(1 << 63), 1 << 64)
LONG_NUMBER = re.compile(r"[0-9]{19}")

_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def dumps(value: object) -> str:
    """JSON that the service accepts. Raises `UnrecordableError`."""
    try:
        text = _ENCODER.encode(value)
        size(text)
        if LONG_NUMBER.search(text) or text.count("[") + text.count("{") > DEPTH:
            _check(json.loads(text), 0)
    except UnicodeEncodeError:
        raise UnrecordableError("a string has a lone surrogate; use bytes, or decode it strictly") from None
    except (TypeError, ValueError, RecursionError) as error:
        raise UnrecordableError(str(error)) from None
    return text


def _check(value: Any, depth: int) -> None:
    if isinstance(value, int) and value not in INTEGERS:
        raise ValueError(f"an integer has {value.bit_length()} bits, and 64 fit; use a string or a Decimal")
    if isinstance(value, list | dict):
        if depth >= DEPTH:
            raise ValueError(f"it is nested more than {DEPTH} levels deep")
        for item in value.values() if isinstance(value, dict) else value:
            _check(item, depth + 1)


def size(text: str) -> int:
    """The size in UTF-8."""
    return len(text) if text.isascii() else len(text.encode())


def escaped_size(text: str) -> int:
    """The size of JSON as a string inside other JSON, which is how serverless platforms pass a body on."""
    return size(text) + text.count('"') + text.count("\\")


def fresh(value: Any) -> Any:
    """A copy that the function may change. Keys are sorted, because the service does not keep their order."""
    if type(value) is dict:
        return {key: fresh(value[key]) for key in sorted(value)}
    if type(value) is list:
        return [fresh(item) for item in value]
    return value


def text_of(name: str, what: str) -> str:
    """The characters of a name. A subclass of `str`, such as an enum, may format or compare differently."""
    if not isinstance(name, str):
        raise TypeError(f"{what} must be a str, not {type(name).__name__}")
    return str.__str__(name)


def seconds_of(time: float | timedelta) -> float:
    return time.total_seconds() if isinstance(time, timedelta) else time
