"""The type for which a job waits, as a JSON schema. By it, `tell` knows a second answer from a correction.

The program that tells may not have the type. So a value is taken to fit unless the schema shows that it does not. The
schema has one keyword of its own: `class` names a class that decides instead, if the program has loaded it.
"""

import json
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from pathlib import Path
from typing import Annotated, Any, get_args, get_origin
from uuid import UUID

import msgspec

from leveret._jobs.step_values import codec_of
from leveret._jobs.steps_format import Step
from leveret._types.aliases import expanded, finite, unqualified, unsubscripted
from leveret._types.class_names import find_class, name_of
from leveret._types.decoding import UNIONS, meaning, readable
from leveret._types.msgspec_gaps import has_gap, is_structure
from leveret._types.objects import MOST_CLASSES, fields, is_model, is_object, is_required
from leveret._types.signature import is_hashable

_PLAIN = {name_of(each): each for each in (int, float, bytes, datetime, time, timedelta, Decimal, Path)}
"""Classes that every program has, and of which a schema says too little."""
_TYPES: dict[Any, Any] = {
    "array": list,
    "boolean": bool,
    "integer": int,
    "null": None,
    "number": float,
    "object": dict,
    "string": str,
}
_FORMATS: dict[Any, Any] = {"date": date, "date-time": datetime, "decimal": str | float, "uuid": UUID}
_BOUNDS = {
    "exclusiveMaximum": "lt",
    "exclusiveMinimum": "gt",
    "maxItems": "max_length",
    "maxLength": "max_length",
    "maximum": "le",
    "minItems": "min_length",
    "minLength": "min_length",
    "minimum": "ge",
    "pattern": "pattern",
}


def schema_of(annotation: Any) -> Any:
    """Return the schema of an annotation. It is empty if all values fit, or nothing is known."""
    return _known_schema(annotation) if is_hashable(annotation) else _schema(annotation)


def _schema(annotation: Any) -> Any:
    try:
        annotation = finite(expanded(annotation))
        members = get_args(annotation) if get_origin(annotation) in UNIONS else (annotation,)
        known = [readable(each) if has_gap(each) else each for each in members]
        schemas, parts = msgspec.json.schema_components(known, schema_hook=_of_other, ref_template="{name}")
        named = [each | _class(member) for each, member in zip(schemas, members, strict=True)]
        return msgspec.json.decode(msgspec.json.encode({"anyOf": named, "parts": parts})) if all(named) else {}
    except Exception:  # noqa: BLE001 - resolving annotations runs any code
        return _class(annotation)


_known_schema = lru_cache(MOST_CLASSES)(_schema)


def _class(annotation: Any) -> dict[str, Any]:
    if not isinstance(annotation, type):
        return {}
    name = name_of(annotation)
    return {"class": name} if name in _PLAIN or is_object(annotation) or issubclass(annotation, Enum) else {}


def _of_other(kind: Any) -> dict[str, Any]:
    """Return the schema of a type that msgspec does not know. pydantic accepts more than its own schema says."""
    if is_structure(meant := unsubscripted(meaning(kind))) and not any(each.key.isdigit() for each in fields(meant)):
        needed = [each.key for each in fields(meant) if each.parameter and is_required(meant, each)]
        plain = {each.key: _plain_schema(each.annotation) for each in fields(meant)}
        return {"type": "object", "properties": plain, "required": needed, **_class(meant)}
    if not is_model(kind) or "root" in kind.model_fields:
        return {"title": str(meaning(kind)), **_class(kind)}  # msgspec refuses an empty one
    needed = [name for name, field in kind.model_fields.items() if field.is_required() and not field.validation_alias]
    keys = {field.alias or name: True for name, field in kind.model_fields.items()}
    return {"type": "object", "properties": keys, "required": needed, **_class(kind)}


def _plain_schema(annotation: Any) -> Any:
    """Return the schema of a field if it refers to no other schema, or else one that all values fit."""
    schema: Any = {} if has_gap(annotation) else _schema(unqualified(annotation))
    return {"anyOf": schema["anyOf"]} if schema.get("parts") == {} else True


def described(schema: Any, parts: Any = None, around: tuple[str, ...] = ()) -> str:
    """Return a schema for people: `{"approved": boolean, "reason"?: string}`. `around` has the enclosing classes."""
    if not schema or schema is True:
        return "any"
    inner = partial(described, parts=schema.get("parts", parts), around=around)
    if name := schema.get("$ref"):
        return str(name) if name in around else inner(parts[name], around=(*around, name))
    if "anyOf" in schema or "enum" in schema:
        return " | ".join([*map(inner, schema.get("anyOf", ())), *map(json.dumps, schema.get("enum", ()))])
    if schema.get("type") == "array":
        places = schema.get("prefixItems")
        return f"[{', '.join(map(inner, places))}]" if places else f"[{inner(schema.get('items'))}, …]"
    needed = schema.get("required", ())
    if keys := schema.get("properties") or dict.fromkeys(needed):
        members = (f'"{key}"{"" if key in needed else "?"}: {inner(each)}' for key, each in keys.items())
        return f"{{{', '.join(members)}}}"
    return str(schema.get("format") or schema.get("type") or schema.get("title") or "any")


def may_fit(told: Step, schema: Any) -> bool:
    """Return False if the job would refuse a value."""
    return not schema or _fits(msgspec.json.decode(told.result), schema, schema.get("parts"), told.value_type)


def _fits(value: Any, schema: Any, parts: Any, value_type: Any = None) -> bool:
    if isinstance(schema, bool):
        return schema
    kind: Any
    try:
        if "class" in schema and (kind := _PLAIN.get(schema["class"]) or find_class(schema["class"])) is not None:
            codec_of(kind).read(Step(result=msgspec.Raw(msgspec.json.encode(value)), value_type=value_type))
            return True
        kind = _FORMATS.get(schema.get("format")) or _TYPES.get(schema.get("type"), Any)
        bounds = {ours: schema[theirs] for theirs, ours in _BOUNDS.items() if theirs in schema}
        msgspec.convert(value, Annotated[kind, msgspec.Meta(**bounds)])
    except TypeError, msgspec.ValidationError:
        return False
    inner: list[tuple[Any, Any]] = [(value, parts[schema["$ref"]])] if "$ref" in schema else []
    if kind is dict:
        other = schema.get("additionalProperties", True)
        inner += [(each, schema.get("properties", {}).get(name, other)) for name, each in value.items()]
    elif kind is list:
        first = schema.get("prefixItems", [])
        inner += [(each, first[at] if at < len(first) else schema.get("items", True)) for at, each in enumerate(value)]
    return (
        value in schema.get("enum", [value])
        and all(name in value for name in schema.get("required", ()))
        and all(_fits(each, wanted, parts) for each, wanted in inner)
        and any(_fits(value, each, parts, value_type) for each in schema.get("anyOf", [True]))
    )
