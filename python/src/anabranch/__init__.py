"""Durable workflows with transactions. The client for read-atomic storage is `anabranch.read_atomic`.

Values are recorded as JSON, with sorted keys and integers of at most 64 bits. `docs/python.md` lists the
forms.

- A dataclass is an object. A missing field is refused if its default varies.
- A union takes the first member that fits, by its keys and `Literal` fields. A key that a member declares is
  not dropped to fit another.

A value that would come back changed is refused. With a type, examples are a subclass, a `SecretStr`, a `str`
for `bytes`, a `dict` with a key that its class lacks, and a `deque` with `maxlen`. Without one, they are an
integer key and a tuple. An argument or a function's result may hold tuples, which arrive as lists. An
unusable annotation fails the request before its effect.

A recorded value that does not fit raises `DecodeError`, and such an argument ends a new run with a
`FinalError`. A parameter's default replaces a `None` that does not fit. Reading ignores keys that the class
lacks.

A call by name within one app follows the callee's annotations. For other calls by name, and for signals, the
receiver reads the JSON by its own type. A result is then plain JSON unless you pass `type=`.

A pydantic model follows its own configuration. All fields come back as set, except excluded ones, and a model
with a changed private attribute is refused. By default, a model has a `timedelta` in ISO 8601, and `bytes` as
UTF-8 text. Other bytes are refused. So is text that is also valid Base64, such as `b"John"`, in an argument
or a signal. Set `ser_json_bytes` and `val_json_bytes` to "base64" to avoid both limits. Recorded values do
not say which form they have, so read them with the form that wrote them.

Each run starts with the marker `anabranch-typed` or `anabranch-untyped`, which fixes how it converts values.
A run without either does not check values or unstored rows, and gets `None` from a signal's timeout.
"""

from ._app import App
from ._async_context import AsyncChild, AsyncContext, AsyncTable
from ._client import Client
from ._context import Child, Context
from ._effect import Retry
from ._errors import (
    Cancelled,
    DecodeError,
    FinalError,
    RunCancelledError,
    ServiceError,
    StepFailedError,
    TimedOutError,
    UnrecordableError,
)
from ._function import AsyncFunction, Function
from ._table import Table

__all__ = [
    "App",
    "AsyncChild",
    "AsyncContext",
    "AsyncFunction",
    "AsyncTable",
    "Cancelled",
    "Child",
    "Client",
    "Context",
    "DecodeError",
    "FinalError",
    "Function",
    "Retry",
    "RunCancelledError",
    "ServiceError",
    "StepFailedError",
    "Table",
    "TimedOutError",
    "UnrecordableError",
]
