"""Values as the service records them."""

import json
from array import array
from datetime import timedelta
from itertools import accumulate
from typing import Any

from ._errors import UnrecordableError

# The service parses 128 levels, and its messages put a value up to three levels deep.
DEPTH = 124
INTEGERS = range(-(1 << 63), 1 << 64)
# An integer outside that range has at least 19 digits.
LONG_NUMBER = b"0" * 19
CONTAINERS = frozenset({dict, list})

_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
# Turns digits into "0", and brackets into the signed bytes 1 and -1.
_OUTLINE = bytes.maketrans(b"123456789[{]}", b"000000000\x01\x01\xff\xff")
_NO_BRACKETS = bytes(range(2, 255))


def dumps(value: object) -> str:
    """JSON that the service accepts. Raises `UnrecordableError`."""
    try:
        text = _ENCODER.encode(value)
        if _may_exceed_limits(text.encode()):
            _check(json.loads(text), 0)
    except UnicodeEncodeError:
        raise UnrecordableError("a string has a lone surrogate; use bytes, or decode it strictly") from None
    except (TypeError, ValueError, RecursionError) as error:
        raise UnrecordableError(str(error)) from None
    return text


def _may_exceed_limits(data: bytes) -> bool:
    """Whether JSON has a long number or is nested too deeply. This is much faster than `_check`."""
    unescaped = data.replace(b"\\\\", b"").replace(b'\\"', b"") if b"\\" in data else data
    outline = b"".join(unescaped.split(b'"')[::2]).translate(_OUTLINE)
    if LONG_NUMBER in outline:
        return True
    brackets = outline.translate(None, _NO_BRACKETS)
    return len(brackets) > 2 * DEPTH and max(accumulate(array("b", brackets))) > DEPTH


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
        return {key: fresh(item) if type(item := value[key]) in CONTAINERS else item for key in sorted(value)}
    if type(value) is list:
        return [fresh(item) if type(item) in CONTAINERS else item for item in value]
    return value


def text_of(name: str, what: str) -> str:
    """The characters of a name. A subclass of `str`, such as an enum, may format or compare differently."""
    if not isinstance(name, str):
        raise TypeError(f"{what} must be a str, not {type(name).__name__}")
    return str.__str__(name)


def seconds_of(time: float | timedelta) -> float:
    return time.total_seconds() if isinstance(time, timedelta) else time
