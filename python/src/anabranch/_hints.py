"""Finds annotations, and resolves the names and type variables in them."""

import inspect
import sys
from collections.abc import Awaitable, Coroutine
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple, TypeVar, get_args, get_origin, get_type_hints

# Deferred annotations may name what is not defined, or not yet.
if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations

    signature = partial(inspect.signature, annotation_format=Format.FORWARDREF)
    _annotations = partial(get_annotations, format=Format.FORWARDREF)
else:
    signature = inspect.signature

    def _annotations(function: Any) -> dict[str, Any]:
        return getattr(function, "__annotations__", {})


class Scope(NamedTuple):
    """Where an annotation is written: its module, and the type arguments if that is inside a class or alias."""

    module: str = ""
    variables: dict[Any, Any] | None = None

    def evaluate(self, annotation: Any) -> Any:
        return _evaluate(annotation, getattr(sys.modules.get(self.module), "__dict__", {}))

    def substitute(self, annotation: Any) -> Any:
        variables = self.variables or {}
        if isinstance(annotation, TypeVar):
            return variables.get(annotation, annotation)
        parameters = getattr(annotation, "__parameters__", ()) if get_origin(annotation) else ()
        parameters = getattr(annotation, "__pydantic_generic_metadata__", {}).get("parameters", parameters)
        return annotation[tuple(variables.get(one, one) for one in parameters)] if parameters else annotation


def scope_of(generic: Any, arguments: tuple[Any, ...]) -> Scope:
    parameters = getattr(generic, "__parameters__", ())
    variables = dict(zip(parameters, parameters, strict=True)) | dict(
        zip(parameters, arguments, strict=False)
    )
    return Scope(generic.__module__, variables)


def annotation_of(function: Any, name: str) -> tuple[Any, str]:
    """The annotation of the `argument` or of `return`, and its module. Other annotations are not resolved."""
    if getattr(function, "__name__", None) == "<lambda>":
        return Any, ""
    if name == "argument":
        name = [*signature(function).parameters, "", ""][1]
    while isinstance(function := inspect.unwrap(function), partial):
        function = function.func
    if not inspect.isroutine(function):
        function = inspect.unwrap(type(function).__call__)
    annotations = _annotations(function)
    if name not in annotations:
        return Any, ""
    try:
        annotation = _evaluate(annotations[name], getattr(function, "__globals__", {}))
    except NameError as error:
        raise unresolved(f"`{name}` in `{function.__name__}`", error) from None
    if get_origin(annotation) in (Awaitable, Coroutine):
        annotation = (Any, *get_args(annotation))[-1]
    return annotation, function.__module__


def fields_of(cls: Any, arguments: tuple[Any, ...]) -> dict[str, tuple[Any, Scope]]:
    """The annotations of a class. An inherited one has the scope of its base class."""
    try:
        hints = get_type_hints(cls, include_extras=True)
    except NameError:
        # A class that is defined in a function may contain itself.
        hints = get_type_hints(cls, localns={cls.__name__: cls}, include_extras=True)
    scope = scope_of(cls, arguments)
    fields = {name: (hint, scope) for name, hint in hints.items()}
    for base in reversed(vars(cls).get("__orig_bases__", cls.__bases__)):
        if isinstance(origin := get_origin(base) or base, type):
            inherited = fields_of(origin, tuple(map(scope.substitute, get_args(base))))
            fields |= {name: field for name, field in inherited.items() if hints.get(name) == field[0]}
    return fields


def unresolved(what: str, error: NameError) -> TypeError:
    return TypeError(
        f"the annotation of {what} cannot be resolved: {error}; "
        "import or define the type at the top level of the module"
    )


def _evaluate(annotation: Any, names: dict[str, Any]) -> Any:
    holder = SimpleNamespace(__annotations__={"value": annotation})
    return get_type_hints(holder, names, include_extras=True)["value"]
