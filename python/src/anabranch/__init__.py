"""Durable workflows with transactions. The client for read-atomic storage is `anabranch.read_atomic`."""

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
