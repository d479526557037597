"""Builds pydantic's `TypeAdapter` for an annotation.

The annotation is rewritten first, because pydantic alone has other JSON forms, coerces "1" to 1, ignores the
type arguments of base classes, and refuses `typing.TypedDict` before Python 3.12.
"""

import base64
import dataclasses
import json
import types
import typing
from collections import abc, defaultdict
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, partial
from typing import Annotated, Any, ForwardRef, Literal, TypeVar, get_args, get_origin
from uuid import UUID

import pydantic.dataclasses
import typing_extensions as extensions
from pydantic import AfterValidator, Field, PlainSerializer, PlainValidator, WrapSerializer, WrapValidator
from pydantic import TypeAdapter as Adapter
from pydantic_core import PydanticCustomError

from ._hints import Scope, fields_of, scope_of, signature, unresolved
from ._values import Accept, difference, has_form, is_model, parts, plain

NO_STABLE_DEFAULT = "is missing, and its default would differ on replay"
NONE = type(None)
STRICT: dict[type, Any] = {bool: pydantic.StrictBool, int: pydantic.StrictInt, str: pydantic.StrictStr}
# An integer is a valid `float`, and stays as it is.
STRICT[float] = pydantic.StrictInt | pydantic.StrictFloat
CONCRETE: dict[Any, type] = {
    **dict.fromkeys([abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable], list),
    **dict.fromkeys([abc.Mapping, abc.MutableMapping], dict),
    abc.Set: frozenset,
    abc.MutableSet: set,
}
PARSERS: dict[type, Callable[[Any], Any]] = {
    # Python 3.10 does not parse the suffix Z.
    datetime: lambda text: datetime.fromisoformat(text.replace("Z", "+00:00")),
    time: lambda text: time.fromisoformat(text.replace("Z", "+00:00")),
    date: date.fromisoformat,
    timedelta: lambda seconds: timedelta(seconds=seconds),
    Decimal: lambda data: Decimal(str(data)),
    UUID: UUID,
    bytes: partial(base64.b64decode, validate=True),
}
WRITE = PlainSerializer(lambda value: plain(value))
QUALIFIERS = (extensions.Required, extensions.NotRequired, extensions.ReadOnly, typing.Final)


def adapter_of(annotation: Any, module: str, accept: Accept, checks: bool) -> Adapter[Any] | None:
    """None if values stay as they are. Raises `TypeError` if the annotation cannot be honoured."""
    try:
        rewriter = _Rewriter(accept, checks)
        rewritten = rewriter.rewrite(annotation, Scope(module), checks)
        return None if rewritten is rewriter.anything else Adapter(rewritten)
    except NameError as error:
        raise unresolved(f"a field of {annotation}", error) from None
    except (TypeError, pydantic.PydanticUserError) as error:
        reason = str(error).partition(". ")[0]
        raise TypeError(
            f"values of the type {annotation} cannot be recorded: {reason}; "
            "declare a type that the manual lists, or `Any` for plain JSON"
        ) from None


def dump(adapter: Adapter[Any], value: Any) -> Any:
    """The caller validates the result, which reports a value of another type."""
    return adapter.dump_python(value, mode="json", by_alias=True, round_trip=True, warnings=False)


class _Rewriter:
    def __init__(self, accept: Accept, is_strict: bool) -> None:
        self.anything: Any = Annotated[Any, PlainSerializer(lambda value: plain(value, accept))]
        self._accept = accept
        self._is_strict = is_strict
        self._named: dict[Any, Any] = {}
        self._conversions = 0

    def rewrite(self, annotation: Any, scope: Scope, checks: bool) -> Any:
        """Without `checks`, a part that converts nothing accepts any JSON."""
        before = self._conversions
        rewritten = self._rewrite(annotation, scope, checks)
        return rewritten if checks or self._conversions > before else self.anything

    def _rewrite(self, annotation: Any, scope: Scope, checks: bool) -> Any:
        origin, args = get_origin(annotation) or annotation, get_args(annotation)
        inner = partial(self.rewrite, scope=scope, checks=checks)
        if annotation in (Any, object, ..., typing.NoReturn, extensions.Never, pydantic.JsonValue):
            return self.anything
        if isinstance(annotation, TypeVar):
            if checks and scope.variables is not None and annotation not in scope.variables:
                raise TypeError(f"the argument of {annotation} is unknown")
            argument = scope.substitute(annotation)
            unbound = argument.__bound__ or Any if isinstance(argument, TypeVar) else argument
            return inner(unbound, scope=Scope(scope.module))
        if annotation is extensions.Self and scope.variables:
            return inner(scope.variables[annotation])
        if isinstance(annotation, typing.NewType):
            return inner(annotation.__supertype__)
        if origin in QUALIFIERS or origin is Annotated and not checks:
            return inner(args[0])
        if origin is Annotated:
            # `Literal` fields choose the member of a union, so a discriminator adds nothing.
            rules = [rule for rule in args[1:] if not isinstance(getattr(rule, "discriminator", None), str)]
            return _with(inner(args[0]), *rules)
        if origin in (typing.Union, types.UnionType):
            return self._union(args, scope, checks)
        if origin in (Literal, extensions.Literal):
            if not (members := [arg for arg in args if isinstance(arg, Enum | bytes)]):
                return annotation
            return self._form(annotation, lambda data: next((m for m in members if plain(m) == data), data))
        if isinstance(annotation, str | ForwardRef):
            return self._once((annotation, scope.module, checks), lambda: inner(scope.evaluate(annotation)))
        args = tuple(map(scope.substitute, args))
        if type(origin).__name__ == "TypeAliasType":
            value = partial(inner, origin.__value__, scope=scope_of(origin, args))
            return self._once((origin, args, checks), value)
        if not isinstance(origin, type):
            return annotation
        if origin in PARSERS:
            base = _with(origin, Field(allow_inf_nan=True)) if origin is Decimal else origin
            return self._form(base, lambda data: data if isinstance(data, origin) else PARSERS[origin](data))
        if issubclass(origin, Enum):
            return self._form(origin, lambda data: origin(tuple(data) if isinstance(data, list) else data))
        if is_model(origin):
            return self._model(scope.substitute(origin))
        if has_form(origin) or extensions.is_typeddict(origin):
            return self._once((origin, args, checks), lambda: self._record(origin, args, checks))
        return self._builtin(annotation, CONCRETE.get(origin, origin), inner, checks)

    def _builtin(self, annotation: Any, cls: Any, inner: Callable[..., Any], checks: bool) -> Any:
        args = get_args(annotation)
        if cls is tuple:
            self._conversions += 1
            if not args and annotation in (tuple, typing.Tuple):  # noqa: UP006
                args = (Any, ...)
            return _tuple([arg if arg is ... else inner(arg) for arg in args if arg != ()])
        if cls is list:
            return _with(_generic(list, inner(args[0] if args else Any)), _from(tuple, list))
        if cls is dict or checks and args and issubclass(cls, dict):
            key, *value = args or (Any, Any)
            if get_origin(key) in (tuple, frozenset) or dataclasses.is_dataclass(key):
                raise TypeError(f"{key} cannot be a key in JSON")
            is_number = getattr(key, "__supertype__", key) in (int, float, bool)
            self._conversions += is_number
            items = [inner(item) for item in value]
            if cls is defaultdict:
                # pydantic infers the factory from the annotation, and cannot once that is rewritten.
                factory = get_origin(value[0]) or value[0]
                if factory not in (list, dict, set, tuple, int, float, bool, str, Decimal):
                    raise TypeError(f"a defaultdict has no obvious default for {value[0]}")
                items = [_with(items[0], Field(default_factory=factory))]
            return _generic(cls, _with(inner(key, checks=checks or is_number), WrapValidator(_key)), *items)
        if not checks:
            return annotation
        if cls in (set, frozenset):
            # Equal sets need equal JSON, because `Table.replace` compares that.
            ordered = WrapSerializer(lambda value, write: sorted(write(value), key=json.dumps))
            return _with(_generic(cls, inner(args[0] if args else Any)), ordered)
        if cls is type or cls.__module__ == abc.__name__:
            raise TypeError(f"{cls.__name__} has no JSON form")
        return _generic(cls, *map(inner, args)) if args else STRICT.get(cls, annotation)

    def _once(self, key: Any, build: Callable[[], Any]) -> Any:
        """Where a type contains itself, it gets a second adapter, which is built at its first use."""
        if key in self._named:
            self._conversions += 1
        else:
            later = cache(lambda: Adapter(self._named[key]))
            validator = PlainValidator(lambda data, info: _validate(later(), data, info.context))
            self._named[key] = _with(Any, validator, PlainSerializer(lambda value: dump(later(), value)))
            self._named[key] = build()
        return self._named[key]

    def _form(self, base: Any, parse: Callable[[Any], Any]) -> Any:
        self._conversions += 1
        return _with(base, pydantic.BeforeValidator(_guarded(parse, "form")), WRITE)

    def _union(self, members: tuple[Any, ...], scope: Scope, checks: bool) -> Any:
        others = [member for member in members if member is not NONE]
        if len(others) == 1:
            return _generic(typing.Optional, self.rewrite(others[0], scope, checks))
        if not checks and all(self.rewrite(member, scope, False) is self.anything for member in others):
            return self.anything
        options = [self.rewrite(member, scope, True) for member in members]
        union = _generic(typing.Union, *options)
        if any(isinstance(rule, pydantic.Tag) for member in others for rule in get_args(member)):
            return union
        adapters = cache(lambda: [Adapter(option) for option in options])
        classes = [get_origin(member) or member for member in members]

        def read(data: Any, best_fit: Callable[[Any], Any], forbids: bool = False) -> Any:
            misfits = {}
            for adapter in adapters():
                try:
                    return adapter.validate_python(data, extra="forbid", context=self._is_strict)
                except pydantic.ValidationError as error:
                    misfits[adapter] = error
            closest = _closest(misfits) if self._is_strict else None
            return best_fit(data) if closest is None else _validate(closest, data, forbids)

        def write(value: Any, handler: Callable[[Any], Any]) -> Any:
            data = handler(value)
            if (cls := type(value)) in classes:
                restored = read(data, lambda _: value)
                if (
                    type(restored) is not cls
                    or self._is_strict
                    and cls is dict
                    and difference(value, restored)
                ):
                    raise ValueError(
                        f"this {cls.__name__} would come back as another member of its union; "
                        "reorder the members, or give them a `Literal` field"
                    )
            return data

        validator = WrapValidator(lambda data, best_fit, info: read(data, best_fit, info.context))
        return _with(union, validator, WrapSerializer(write))

    def _model(self, cls: Any) -> Any:
        """A model keeps its own configuration, and is read as pydantic reads JSON."""
        self._conversions += 1
        if not cls.__pydantic_complete__:
            cls.model_rebuild()

        def read(data: Any, info: Any) -> Any:
            extra = "forbid" if info.context and cls.model_config.get("extra") != "allow" else None
            model, again = (cls.model_validate_json(json.dumps(data), extra=extra) for _ in range(2))
            if path := difference(model, again, path=cls.__name__):
                raise ValueError(f"`{path}` {NO_STABLE_DEFAULT}")
            return model

        return _with(Any, PlainValidator(read), WRITE)

    def _record(self, cls: Any, args: tuple[Any, ...], checks: bool) -> Any:
        self._conversions += 1
        hints = fields_of(cls, args)

        def field(name: str, default: Any = ...) -> Any:
            hint, scope = hints.get(name, (Any, Scope()))
            variables = {**(scope.variables or {}), extensions.Self: _generic(cls, *args) if args else cls}
            rewritten = self.rewrite(hint, Scope(scope.module, variables), checks)
            return _generic(typing.Optional, rewritten) if default is None else rewritten

        if issubclass(cls, tuple):
            named: Any = cls
            items = _tuple([field(name, named._field_defaults.get(name, ...)) for name in named._fields])
            return _with(items, AfterValidator(_guarded(lambda values: named(*values))))
        if extensions.is_typeddict(cls):
            # `__required_keys__` misses the qualifiers in postponed annotations.
            qualifiers = {name: get_origin(hint) for name, (hint, _) in hints.items()}
            required = {name for name in hints if qualifiers[name] is extensions.Required}
            required |= {n for n in cls.__required_keys__ if qualifiers[n] is not extensions.NotRequired}
            entries = _object(cls, {name: field(name) for name in hints}, required if checks else (), "allow")

            def write(value: Any, handler: Callable[[Any], Any]) -> Any:
                plain({key: value[key] for key in value if key not in hints}, self._accept)
                return handler(value)

            ordered = AfterValidator(lambda values: dict(sorted(values.items())))
            return _with(entries, ordered, WrapSerializer(write))
        fields = dataclasses.fields(cls)
        if not pydantic.dataclasses.is_pydantic_dataclass(cls):
            # An `InitVar` without a default could not be restored.
            signature(cls).bind(**{one.name: None for one in fields if one.init})
        required = {one.name for one in fields if one.init and one.default is one.default_factory}
        return _with(
            _object(cls, {one.name: field(one.name, one.default) for one in fields}, required, "ignore"),
            AfterValidator(_guarded(partial(_instance, cls))),
            WrapSerializer(lambda value, write: write(parts(value)) if type(value) is cls else plain(value)),
        )


def _validate(adapter: Adapter[Any], data: Any, forbids: bool) -> Any:
    """While a union tries a member, it `forbids` unknown keys. The context tells nested validators so."""
    return adapter.validate_python(data, extra="forbid" if forbids else None, context=forbids)


def _closest(misfits: dict[Adapter[Any], pydantic.ValidationError]) -> Adapter[Any] | None:
    """The member of a union that knows the most keys, even if it is invalid: another would drop some."""
    ranks, errors = {}, {one: [(e["type"], e["loc"]) for e in misfits[one].errors()] for one in misfits}
    unknown = {path for one in errors.values() for kind, path in one if kind == "extra_forbidden"}
    for adapter, found in errors.items():
        has_other_shape = any(
            not path and kind not in ("value_error", "assertion_error") for kind, path in found
        )
        has_other_tag = any(kind == "literal_error" and path[:1] not in unknown for kind, path in found)
        if not has_other_shape and not has_other_tag:
            ranks[adapter] = (sum(kind == "extra_forbidden" for kind, _ in found), len(found))
    return min(ranks, key=ranks.__getitem__, default=None)


def _instance(cls: Any, values: dict[str, Any]) -> Any:
    fields = dataclasses.fields(cls)
    for field in fields:
        factory = field.default_factory
        if field.name in values or factory is dataclasses.MISSING:
            continue
        if isinstance(default := factory(), date) or default != factory():
            raise ValueError(f"`{field.name}` {NO_STABLE_DEFAULT}")
    derived = {one.name: values.pop(one.name) for one in fields if not one.init and one.name in values}

    def create() -> Any:
        instance = cls(**values)
        for name, value in derived.items():
            object.__setattr__(instance, name, value)
        return instance

    instance = create()
    has_own_code = hasattr(cls, "__post_init__") or not cls.__dataclass_params__.init
    if has_own_code and difference(instance, create()):
        raise ValueError("its initialiser would give another value on replay")
    return instance


def _object(cls: type, fields: dict[str, Any], required: abc.Container[str], extra: Any) -> Any:
    create: Any = extensions.TypedDict
    optional = {
        name: _generic(extensions.NotRequired, fields[name]) for name in fields if name not in required
    }
    config = pydantic.ConfigDict(extra=extra, validate_by_name=True)
    return pydantic.with_config(config)(create(cls.__name__, fields | optional))


def _tuple(items: list[Any]) -> Any:
    return _with(_generic(tuple, *items), _from(list, tuple))


def _from(other: type, cls: type) -> WrapSerializer:
    return WrapSerializer(lambda value, write: write(cls(value) if isinstance(value, other) else value))


def _key(text: Any, read: Callable[[Any], Any]) -> Any:
    """JSON has only strings as keys, so a number or a bool is written as text."""
    try:
        return read(text)
    except pydantic.ValidationError:
        return read(json.loads(text))


def _guarded(convert: Callable[[Any], Any], kind: Any = "value_error") -> Callable[[Any], Any]:
    """pydantic tries the next member of a union only after a `ValueError`."""

    def guarded(data: Any) -> Any:
        try:
            return convert(data)
        except Exception as error:
            raise PydanticCustomError(
                kind, "{why}", {"why": f"{data!r:.60} is not valid: {error}"}
            ) from error

    return guarded


def _with(base: Any, *rules: Any) -> Any:
    return _generic(Annotated, base, *rules) if rules else base


def _generic(generic: Any, *args: Any) -> Any:
    return generic[args[0] if len(args) == 1 else args]
