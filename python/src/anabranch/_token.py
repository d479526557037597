"""Bearer tokens."""

import os
import re
from pathlib import Path


class TokenError(Exception):
    """The configured token cannot be used. The message never contains it."""


class Token:
    """A token that is given, in a file, or in an environment variable, in this order of precedence."""

    def __init__(self, value: str | None, file: str | Path | None, variable: str) -> None:
        self._value = value
        self._file = file
        self._variable = variable

    def current(self) -> str | None:
        """Reads the token again, so that it can be replaced at any time. None if there is no token."""
        if self._value is not None:
            source, text = "`token`", self._value
        elif self._file is not None:
            source = str(self._file)
            try:
                text = Path(self._file).read_text(encoding="utf-8-sig", errors="replace")
            except OSError as error:
                raise TokenError(f"cannot read the token file: {error}") from None
        elif self._variable in os.environ:
            source, text = self._variable, os.environ[self._variable]
        else:
            return None
        # An empty token must not turn authentication off.
        if not re.fullmatch(r"[!-~]+", text.strip()):
            raise TokenError(f"{source} must hold one word of printable ASCII characters")
        return text.strip()


def local_file() -> Path:
    """The token that `anabranch workflows serve` creates for functions on loopback, if it is given none."""
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    return Path(state, "anabranch", "function-token")
