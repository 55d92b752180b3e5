"""Converts the arguments and results of typed tasks to JSON values and back, as their annotations say.

Invariant: what `dump` accepts, `load` restores with the same type and value. Everything else is refused, with the path
to the part that is wrong. So a wrong argument fails where it is pushed, and a wrong payload before its function runs.

Pydantic models validate themselves. The standard library's types are handled here, so that Pydantic stays optional.
"""

from __future__ import annotations

import base64
import contextlib
import copy
import dataclasses
import math
import re
import types
import typing
from collections import abc
from datetime import date, datetime, time, timedelta
from decimal import Context, Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, Callable, Collection, Dict, List, Mapping, NamedTuple, Sequence, Tuple
from uuid import UUID

from z4 import _check as check
from z4 import _payloads as payloads
from z4.errors import FixRequest

Convert = Callable[[Any, str], Any]
"""Takes a value, and its path for errors, such as `order.lines[2]`."""


class Converter(NamedTuple):
    """Both directions for one annotation."""

    dump: Convert
    load: Convert


class Converters:
    """Makes the converters for the annotations of one function. It remembers classes, since they can be recursive."""

    def __init__(self) -> None:
        self._classes: Dict[Any, Converter] = {}

    def of(self, hint: Any, path: str) -> Converter:  # noqa: PLR0911 (one line for each kind of annotation)
        """Returns the converter for an annotation, or raises `FixRequest` if there can be none."""
        while hasattr(hint, "__supertype__") or type(hint).__name__ == "TypeAliasType":
            hint = getattr(hint, "__supertype__", None) or hint.__value__
        kind, arguments = typing.get_origin(hint) or hint, typing.get_args(hint)

        if kind in (Any, object) or isinstance(kind, typing.TypeVar):
            return Converter(_plain, lambda data, _: data)
        if kind in _SCALARS:
            return _SCALARS[kind]
        if kind is typing.Literal:
            return _choice(arguments)
        if kind is typing.Union or kind is getattr(types, "UnionType", typing.Union):
            return _union([self.of(each, path) for each in arguments])
        if kind is tuple and arguments and arguments[-1] is not ...:
            return _tuple([self.of(each, path) for each in arguments])
        if kind in _COLLECTIONS:
            return _collection(*_COLLECTIONS[kind], self.of(arguments[0] if arguments else Any, path))
        if kind in (dict, abc.Mapping, abc.MutableMapping):
            return _mapping(*(self.of(each, path) for each in arguments or (Any, Any)))
        if isinstance(kind, type):
            return self._classes.get(kind) or self._of_class(kind, path)
        raise _unsupported(hint, path)

    def _of_class(self, kind: Any, path: str) -> Converter:
        if issubclass(kind, Enum):
            return _scalar(kind, (str, int, float), lambda member: member.value, kind)
        if issubclass(kind, PurePath):
            return _scalar(kind, str, str, kind)
        if payloads.is_model_class(kind):
            return _model(kind)

        # The converter is remembered before its fields are filled in, because they may refer to it.
        fields: Dict[str, Converter] = {}
        names, self._classes[kind] = _record(kind, fields, path)
        hints = typing.get_type_hints(kind)

        # Tags come first, so that a union rejects a wrong member before it has converted all that is nested in it.
        names = sorted(names, key=lambda name: typing.get_origin(hints.get(name)) is not typing.Literal)
        fields.update((name, self.of(hints.get(name, Any), f"{path}.{name}")) for name in names)
        return self._classes[kind]


def convert_fields(
    converters: Mapping[str, Convert], required: Collection[str], values: Any, path: str
) -> Dict[str, Any]:
    """Converts the fields of a class, or the arguments of a function. An unknown name is never dropped silently."""
    _expect(values, dict, path)
    problems = [f"{name!r} is missing" for name in required if name not in values]
    problems += [f"{name!r} is unknown" for name in values if name not in converters]
    if problems:
        raise check.refuse(f"{path} does not fit: {', '.join(problems[:10])}. Expected: {', '.join(converters)}")
    return {name: convert(values[name], f"{path}.{name}") for name, convert in converters.items() if name in values}


def _unsupported(hint: Any, path: str) -> FixRequest:
    what = f"{path} has the type {hint!r}, which cannot be stored as JSON; use a dataclass, or pass an id instead"
    return check.WrongType(what, "FIELD_INVALID", field=path)


def _expect(value: Any, kinds: Any, path: str) -> None:
    kinds = kinds if isinstance(kinds, tuple) else (kinds,)
    # These are subclasses of int and date, but would not come back as themselves.
    is_lookalike = type(value) in (bool, datetime) and type(value) not in kinds
    if is_lookalike or not isinstance(value, kinds):
        raise check.wrong_part(path, value, f"expected {' or '.join(kind.__name__ for kind in kinds)}")


def _plain(value: Any, path: str) -> Any:
    """Without an annotation, only JSON's own types come back as they are."""
    if isinstance(value, list):
        return [_plain(item, f"{path}[{index}]") for index, item in enumerate(value)]
    if isinstance(value, dict) and all(isinstance(key, str) for key in value):
        return {key: _plain(item, f"{path}[{key!r}]") for key, item in value.items()}
    if isinstance(value, (str, int, float, type(None))) and not isinstance(value, Enum):
        return value
    raise check.wrong_part(path, value, "it would be decoded as another type, so annotate it with its actual type")


def _scalar(kinds: Any, stored_as: Any, write: Callable[[Any], Any], read: Callable[[Any], Any]) -> Converter:
    def one_way(accepted: Any, convert: Callable[[Any], Any]) -> Convert:
        def checked(value: Any, path: str) -> Any:
            _expect(value, accepted, path)
            try:
                return convert(value)
            except (ValueError, ArithmeticError):
                name = (kinds[0] if isinstance(kinds, tuple) else kinds).__name__
                raise check.wrong_part(path, value, f"it is not a valid {name}") from None

        return checked

    return Converter(one_way(kinds, write), one_way(stored_as, read))


def _same(value: Any) -> Any:
    return value


def _finite(number: float) -> float:
    if not math.isfinite(number):
        raise ValueError("JSON has only finite numbers")
    return number


def _iso(text: str) -> str:
    """Before 3.11, Python reads neither the `Z` nor the fractions of a second that other languages write."""
    return re.sub(r"\.(\d+)", lambda found: f".{found[1][:6]:0<6}", re.sub(r"Z\Z", "+00:00", text))


def _write_duration(span: timedelta) -> str:
    """Uses protobuf's form, such as `1.5s`. A plain number would be seconds to us, and nanoseconds to Go."""
    return f"{Decimal(span // timedelta(microseconds=1)).scaleb(-6, Context()).normalize(Context()):f}s"


def _read_duration(text: str) -> timedelta:
    if not re.fullmatch(r"-?[0-9]+(\.[0-9]+)?s", text):
        raise ValueError("it is not a number of seconds")
    return timedelta(microseconds=int(Decimal(text[:-1]).scaleb(6, Context())))


_SCALARS: Dict[Any, Converter] = {
    **{kind: _scalar(kind, kind, _same, _same) for kind in (bool, int, str, type(None))},
    None: _scalar(type(None), type(None), _same, _same),
    float: _scalar((float, int), (float, int), _finite, _finite),
    bytes: _scalar(
        bytes, str, lambda data: base64.b64encode(data).decode(), lambda it: base64.b64decode(it, None, True)
    ),
    datetime: _scalar(datetime, str, datetime.isoformat, lambda text: datetime.fromisoformat(_iso(text))),
    date: _scalar(date, str, date.isoformat, date.fromisoformat),
    time: _scalar(time, str, time.isoformat, lambda text: time.fromisoformat(_iso(text))),
    timedelta: _scalar(timedelta, str, _write_duration, _read_duration),
    UUID: _scalar(UUID, str, str, UUID),
    Decimal: _scalar(Decimal, (str, int), str, Decimal),
}

_COLLECTIONS: Dict[Any, Tuple[Any, Callable[[Any], Any]]] = {
    list: (list, list),
    tuple: (tuple, tuple),
    set: (set, set),
    frozenset: (frozenset, frozenset),
    abc.Sequence: (abc.Sequence, list),
    abc.Collection: (abc.Collection, list),
    abc.Iterable: (abc.Iterable, list),
    abc.Set: (abc.Set, set),
}
"""What each annotation accepts, and what the function gets."""


def _collection(accepted: Any, restore: Callable[[Any], Any], item: Converter) -> Converter:
    def dump(value: Any, path: str) -> Any:
        _expect(value, accepted, path)
        if isinstance(value, abc.Iterator):
            # If an item does not fit, the next member of a union would get only the rest.
            raise check.wrong_part(path, value, "an iterator can be read only once; use a list")
        return [item.dump(each, f"{path}[{index}]") for index, each in enumerate(check.items(path, value))]

    def load(data: Any, path: str) -> Any:
        # Go writes null for an empty slice.
        _expect([] if data is None else data, list, path)
        return restore(item.load(each, f"{path}[{index}]") for index, each in enumerate(data or ()))

    return Converter(dump, load)


def _tuple(items: Sequence[Converter]) -> Converter:
    def convert(values: Any, accepted: type, converters: Sequence[Convert], path: str) -> Any:
        _expect(values, accepted, path)
        if len(values) != len(converters):
            raise check.wrong_part(path, values, f"it has {len(values)} items instead of {len(converters)}")
        return [converters[index](each, f"{path}[{index}]") for index, each in enumerate(values)]

    return Converter(
        lambda value, path: convert(value, tuple, [item.dump for item in items], path),
        lambda data, path: tuple(convert(data, list, [item.load for item in items], path)),
    )


def _mapping(keys: Converter, items: Converter) -> Converter:
    """JSON's keys are strings, so an integer is stored as its digits."""

    def load_key(text: str, path: str) -> Any:
        try:
            return keys.load(text, path)
        except FixRequest:
            if not re.fullmatch(r"-?[0-9]+", text):
                raise
            return keys.load(int(text), path)

    def dump_key(key: Any, path: str) -> str:
        stored = keys.dump(key, path)
        text = stored if isinstance(stored, str) else payloads.encode(path, stored).decode()
        with contextlib.suppress(FixRequest):
            if load_key(text, path) == key:
                return text
        raise check.wrong_part(path, key, "it would arrive as a string; use strings, or annotate the keys as int")

    def dump(value: Any, path: str) -> Any:
        _expect(value, abc.Mapping, path)
        return {dump_key(key, f"a key of {path}"): items.dump(item, f"{path}[…]") for key, item in value.items()}

    def load(data: Any, path: str) -> Any:
        # Go writes null for an empty map.
        _expect({} if data is None else data, dict, path)
        pairs = (data or {}).items()
        return {load_key(key, f"a key of {path}"): items.load(item, f"{path}[…]") for key, item in pairs}

    return Converter(dump, load)


def _choice(values: Sequence[Any]) -> Converter:
    def find(wanted: Any, pairs: Any, path: str) -> Any:
        for candidate, converted in pairs:
            if type(candidate) is type(wanted) and candidate == wanted:
                return converted
        raise check.wrong_part(path, wanted, f"expected {' or '.join(map(repr, values))}")

    stored = [value.value if isinstance(value, Enum) else value for value in values]
    return Converter(
        lambda value, path: find(value, zip(values, stored), path),
        lambda data, path: find(data, zip(stored, values), path),
    )


def _union(members: Sequence[Converter]) -> Converter:
    """JSON does not say which member it holds, so the first one that fits is taken."""
    none = _SCALARS[type(None)]
    others = [member for member in members if member is not none]

    def first(converters: Sequence[Convert], value: Any, path: str) -> Tuple[int, Any]:
        errors = []
        for index, convert in enumerate(converters):
            try:
                return index, convert(value, path)
            except FixRequest as error:
                errors.append(error.message)
        raise check.WrongType(", or: ".join(errors), "FIELD_INVALID", field=path)

    def load(data: Any, path: str) -> Any:
        if data is None and none in members:
            return None
        return first([member.load for member in others], data, path)[1]

    def dump(value: Any, path: str) -> Any:
        if value is None and none in members:
            return None
        index, data = first([member.dump for member in others], value, path)

        for earlier in others[:index]:
            try:
                earlier.load(data, path)
            except FixRequest:
                continue
            raise check.wrong_part(path, value, "it would arrive as an earlier member of its union; add a Literal tag")
        return data

    return Converter(dump, load)


def _model(kind: Any) -> Converter:
    def dump(value: Any, path: str) -> Any:
        _expect_exactly(value, kind, path)
        try:
            data = payloads.simplify(value)
        except ValueError as error:
            raise check.wrong_part(path, value, str(error)) from None

        # Without its missing fields, a model may look like another member of a union.
        shorter = copy.deepcopy(data)
        _remove_missing(value, shorter)
        with contextlib.suppress(FixRequest):
            if shorter != data and payloads.is_restored(load(shorter, path), value):
                return shorter
        return data

    def load(data: Any, path: str) -> Any:
        try:
            # A strict model takes a string for a date only if it comes from JSON.
            return kind.model_validate_json(payloads.encode_json(path, data))
        except ValueError as error:
            found = error.errors()[:10] if hasattr(error, "errors") else []
            problems = (f"{'.'.join(map(str, each['loc']))}: {each['msg']}" for each in found)
            raise check.wrong_part(path, data, f"it is not a valid {kind.__name__} ({'; '.join(problems)})") from None

    return Converter(dump, load)


def _remove_missing(value: Any, data: Any) -> None:
    """Removes the unset fields that default to None from a model's JSON. A partial update tells them from None.

    Other defaults stay, because the worker may compute another one, or be written in another language.
    """
    if isinstance(value, (list, tuple, dict)) and isinstance(data, (list, dict)):
        items, stored = (each.values() if isinstance(each, dict) else each for each in (value, data))
        for item, item_data in zip(items, stored):
            _remove_missing(item, item_data)
    elif payloads.is_model_class(type(value)) and value.__pydantic_root_model__:
        _remove_missing(value.root, data)
    elif payloads.is_model_class(type(value)) and isinstance(data, dict):
        for name, field in type(value).model_fields.items():
            key = field.serialization_alias if field.serialization_alias in data else name
            if name not in value.model_fields_set and field.default is None and getattr(value, name) is None:
                data.pop(key, None)
            else:
                _remove_missing(getattr(value, name), data.get(key))


def _record(kind: Any, fields: Mapping[str, Converter], path: str) -> Tuple[Sequence[str], Converter]:
    """Returns the field names and the converter of a dataclass, a TypedDict or a NamedTuple."""
    is_typed_dict = issubclass(kind, dict) and hasattr(kind, "__required_keys__")
    if dataclasses.is_dataclass(kind):
        own = dataclasses.fields(kind)
        names = [field.name for field in own]
        required = [it.name for it in own if it.init and it.default is it.default_factory is dataclasses.MISSING]
        set_later = [field.name for field in own if not field.init]
    elif is_typed_dict:
        names, required, set_later = list(kind.__annotations__), _required_keys(kind), []
    elif issubclass(kind, tuple) and hasattr(kind, "_fields"):
        names, set_later = list(getattr(kind, "_fields")), []  # noqa: B009 (mypy knows only `tuple`)
        required = [name for name in names if name not in getattr(kind, "_field_defaults", ())]
    else:
        raise _unsupported(kind, path)

    def dump(value: Any, path: str) -> Any:
        if not is_typed_dict:
            _expect_exactly(value, kind, path)
            value = {name: getattr(value, name) for name in names}
        return convert_fields({name: field.dump for name, field in fields.items()}, required, value, path)

    def load(data: Any, path: str) -> Any:
        values = convert_fields({name: field.load for name, field in fields.items()}, required, data, path)
        try:
            made = kind(**{name: value for name, value in values.items() if name not in set_later})
        except Exception as error:
            raise check.wrong_part(path, data, f"{kind.__name__} has raised {type(error).__name__}") from error

        for name in values.keys() & set_later:
            object.__setattr__(made, name, values[name])
        return made

    return names, Converter(dump, load)


def _required_keys(kind: Any) -> List[str]:
    """`__required_keys__` is wrong under `from __future__ import annotations`, where `NotRequired` is only text."""
    hints = typing.get_type_hints(kind, include_extras=True)
    return [name for name in sorted(kind.__required_keys__) if "NotRequired" not in str(typing.get_origin(hints[name]))]


def verified(converter: Converter) -> Convert:
    """Returns a `dump` that also tries to restore the value, since that runs code such as `__post_init__`."""

    def dump(value: Any, path: str) -> Any:
        data = converter.dump(value, path)
        with contextlib.suppress(FixRequest):
            if payloads.is_restored(converter.load(data, path), value):
                return data
        raise check.wrong_part(path, value, "it would not arrive intact; check its constructor and field types")

    return dump


def _expect_exactly(value: Any, kind: type, path: str) -> None:
    _expect(value, kind, path)
    if type(value) is not kind:
        raise check.wrong_part(
            path, value, f"it would arrive as a plain {kind.__name__}; name the subclass in the annotation"
        )
