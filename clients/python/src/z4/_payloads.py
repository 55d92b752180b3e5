"""Turns values into payloads and results, and back, by the rule that all clients share (ADR-0084).

Bytes are stored as they are, a string as UTF-8, and everything else as JSON. Since `123` could then be a string or a
number, a string that could be misread gets a label.

Not here: restoring dataclasses and other types from annotations, which `_annotations` does for typed tasks.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import json
import math
import re
import sys
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import Any, Collection, Dict, Mapping, Optional, Tuple
from uuid import UUID

from z4 import _check as check

PAYLOAD_BYTES_MAX = 1 << 20
STRING_LABEL = "z4-string"
"""Says that the payload is a string: as plain `text`, or in the quotes of `json`."""

_BYTES = (bytes, bytearray, memoryview)
_LOOKS_LIKE_JSON = re.compile(
    r'\Z|\ufeff?[ \t\r\n]*[{\["]'
    r"|[ \t\r\n]*(?:null|true|false|-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?)[ \t\r\n]*\Z"
)
_CONVERTED_KEY = re.compile(r'[{,]"(?:-?[0-9][-+.e0-9]*|true|false|null)":')
"""Matches the keys that JSON makes of numbers, booleans and None. Only these can collide with other keys."""


def encode(name: str, value: Any) -> bytes:
    """Returns the payload for a value. `name` is the argument that an error names."""
    if isinstance(value, _BYTES):
        return bytes(value)
    if isinstance(value, str):
        return _to_utf8(name, value)
    return encode_json(name, value)


def encode_json(name: str, value: Any) -> bytes:
    """Returns a value as JSON, even if it is a string."""
    return _to_json(name, value, _JSON)


def labels_for(value: Any, payload: bytes) -> Dict[str, str]:
    """Returns the labels that must go with a value's payload."""
    if isinstance(value, str):
        return {STRING_LABEL: "text"} if _LOOKS_LIKE_JSON.match(value) else {}
    # Such as a UUID or a date.
    is_quoted = payload.startswith(b'"') and not isinstance(value, _BYTES)
    return {STRING_LABEL: "json"} if is_quoted else {}


def split_labels(labels: Mapping[str, str]) -> Tuple[Dict[str, str], bool]:
    """Returns the labels that a program sees, and whether the payload is a string in JSON's quotes."""
    visible = dict(labels)
    return visible, visible.pop(STRING_LABEL, None) == "json"


def encode_result(value: Any) -> bytes:
    """Returns the bytes for a result. Results have no labels, so a string in quotes gets a second pair of them."""
    if isinstance(value, _BYTES) or (isinstance(value, str) and _unquote(value) is None):
        return encode("the result", value)
    return _to_json("the result", value, _RESULT_JSON)


def decode_text(data: bytes, may_be_quoted: bool) -> str:
    """Returns a payload or a result as a string."""
    text = data.decode()
    unquoted = _unquote(text) if may_be_quoted else None
    return text if unquoted is None else unquoted


def decode_json(data: bytes) -> Any:
    """Parses a payload or a result. Other languages store nothing at all for `nil` and `undefined`."""
    return json.loads(data) if data else None


def is_model_class(kind: Any) -> bool:
    """Returns whether this is a model of Pydantic 2. We never import Pydantic first."""
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    return hasattr(base, "model_validate_json") and isinstance(kind, type) and base in kind.__mro__


def simplify(value: Any) -> Any:
    """Returns what stands for a value in JSON, which may contain further such values."""
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, (UUID, Decimal)):
        return str(value)
    if is_model_class(type(value)):
        return _dump_model(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return _fields_of(value)
    raise TypeError(f"JSON cannot express a value of type {type(value).__name__}")


def is_restored(restored: Any, original: Any, *, is_exact: bool = False) -> bool:
    """Returns whether a value has survived JSON. It compares field by field, since a class may define `==` freely.

    Unless it `is_exact`, a list may stand for any collection, as it does for the annotation `Sequence`.
    """
    is_same = partial(is_restored, is_exact=is_exact)
    if is_model_class(type(restored)) or dataclasses.is_dataclass(restored):
        return type(restored) is type(original) and is_same(_fields_of(restored), _fields_of(original))
    if isinstance(restored, dict) and isinstance(original, Mapping):
        return restored.keys() == original.keys() and all(is_same(restored[key], original[key]) for key in restored)
    if isinstance(restored, (list, tuple)) and isinstance(original, type(restored) if is_exact else Collection):
        return len(restored) == len(original) and all(map(is_same, restored, original))

    # In the hour that occurs twice when clocks go back, `==` is false for the same moment in another zone.
    if isinstance(restored, datetime) and isinstance(original, datetime):
        return restored.isoformat() == original.isoformat() or restored == original
    return bool(restored == original)


def _fields_of(record: Any) -> Dict[str, Any]:
    if is_model_class(type(record)):
        return {**{name: getattr(record, name) for name in type(record).model_fields}, **(record.model_extra or {})}
    return {field.name: getattr(record, field.name) for field in dataclasses.fields(record)}


# JSON has no NaN, so consumers in other languages could not read it.
_JSON = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False, default=simplify)
# A result may have NaN, because refusing it would kill a task that is done. Python reads it, and others refuse to.
_RESULT_JSON = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=simplify)


def _to_utf8(path: str, text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise check.wrong_part(path, text, "it is not valid Unicode", check.WrongValue) from None


def _to_json(name: str, value: Any, encoder: json.JSONEncoder) -> bytes:
    """The encoder is fast, but does not say where a problem is. So we only walk the value if there may be one."""
    try:
        text = encoder.encode(value)
        data = text.encode()
    except (TypeError, ValueError, RecursionError) as error:
        with contextlib.suppress(RecursionError):
            _refuse_culprit(name, value, encoder)
        is_endless = isinstance(error, RecursionError) or "Circular" in str(error)
        why = "it contains itself, or is nested too deeply" if is_endless else str(error)
        raise check.wrong_part(name, value, why, _error_class(error)) from None

    if _CONVERTED_KEY.search(text):
        with contextlib.suppress(RecursionError):
            _refuse_culprit(name, value, encoder)
    return data


def _refuse_culprit(path: str, value: Any, encoder: json.JSONEncoder) -> None:
    """Raises an error with the path to the first part of a value that JSON would change or refuse."""
    if isinstance(value, str):
        _to_utf8(path, value)
    elif isinstance(value, float) and not math.isfinite(value) and not encoder.allow_nan:
        raise check.wrong_part(path, value, "JSON has no NaN or infinity", check.WrongValue)
    elif isinstance(value, (list, tuple)):
        for index, item in enumerate(value):
            _refuse_culprit(f"{path}[{index}]", item, encoder)
    elif isinstance(value, dict):
        keys = {json.dumps(key) if isinstance(key, (int, float, type(None))) else key for key in value}
        if len(keys) < len(value):
            raise check.wrong_part(path, value, "two keys are the same in JSON; use only strings", check.WrongValue)
        for key, item in value.items():
            _refuse_culprit(f"{path}[{key!r}]", item, encoder)
    elif not isinstance(value, (int, float, type(None))):
        try:
            simple = simplify(value)
        except (TypeError, ValueError) as error:
            raise check.wrong_part(
                path, value, f"{error}; convert it, or use a typed task", _error_class(error)
            ) from None
        parts = (
            {f"{path}.{name}": item for name, item in simple.items()} if isinstance(simple, dict) else {path: simple}
        )
        for part, item in parts.items():
            _refuse_culprit(part, item, encoder)


def _error_class(error: BaseException) -> Any:
    return check.WrongType if isinstance(error, TypeError) else check.WrongValue


def _dump_model(model: Any) -> Any:
    """Pydantic writes `**********` for a secret and `null` for NaN, so we check that the model can be read back."""
    expected = model.model_dump(round_trip=True)
    # Depending on its configuration, a model reads its fields by their aliases or by their names. A default is not
    # validated, so a field such as `count: int = None` can only be left out.
    missing = {name for name, value in _fields_of(model).items() if value is None} - model.model_fields_set
    for exclude, by_alias in itertools.product((None, missing), (True, False)):
        text = model.model_dump_json(by_alias=by_alias, exclude=exclude, round_trip=True)
        with contextlib.suppress(ValueError):
            restored = type(model).model_validate_json(text).model_dump(round_trip=True)
            if is_restored(restored, expected, is_exact=True):
                return json.loads(text)
    raise ValueError("JSON would change it, as it does a SecretStr, NaN, or a default of another type than its field")


def _unquote(text: str) -> Optional[str]:
    """Returns the string that a JSON text holds, or None if it is anything else."""
    if text.lstrip(" \t\r\n").startswith('"'):
        with contextlib.suppress(ValueError):
            return str(json.loads(text))
    return None
