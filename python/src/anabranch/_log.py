"""The package's own logger, and the one that functions get."""

from __future__ import annotations

import logging
from collections.abc import MutableMapping
from typing import TYPE_CHECKING, Any

from ._replay import Replay

logger = logging.getLogger("anabranch")

# Python 3.10 cannot subscript the class.
if TYPE_CHECKING:
    _Adapter = logging.LoggerAdapter[logging.Logger]
else:
    _Adapter = logging.LoggerAdapter


class RunLogger(_Adapter):
    """Drops what an earlier request has logged. Records get the attributes `run` and `function`."""

    def __init__(self, replay: Replay) -> None:
        request = replay.request
        named = logging.getLogger(f"anabranch.{request.function}")
        super().__init__(named, {"run": request.key, "function": request.function})
        self._replay = replay

    def isEnabledFor(self, level: int) -> bool:
        return not self._replay.is_replaying and super().isEnabledFor(level)

    def process(self, msg: Any, kwargs: MutableMapping[str, Any]) -> tuple[Any, MutableMapping[str, Any]]:
        return msg, {**kwargs, "extra": {**(self.extra or {}), **(kwargs.get("extra") or {})}}
