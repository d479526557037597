"""Durable workflows with transactions. The client for read-atomic storage is `anabranch.read_atomic`."""

from ._app import App
from ._client import Client
from ._context import Child, Context, Function, Table
from ._errors import Cancelled, FinalError, RunCancelledError, ServiceError, TimedOutError

__all__ = [
    "App",
    "Cancelled",
    "Child",
    "Client",
    "Context",
    "FinalError",
    "Function",
    "RunCancelledError",
    "ServiceError",
    "Table",
    "TimedOutError",
]
