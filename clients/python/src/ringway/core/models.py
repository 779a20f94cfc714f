"""Models of pydantic 2 as JSON. Only a program that has imported pydantic can have one."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from typing import Any


def is_model(kind: Any) -> bool:
    """Whether this is the class of a model."""
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    is_class = base and issubclass(type(kind), type)
    return bool(is_class and base in kind.__mro__ and hasattr(base, "model_dump_json"))


def write(model: Any) -> Any:
    """The JSON form of a model. Raises ValueError if reading would give other values."""
    for by_alias in (True, False):
        form = json.loads(model.model_dump_json(by_alias=by_alias, round_trip=True))
        with suppress(ValueError):
            if _fields(read(type(model), form)) == _fields(model):
                return form
    raise ValueError(
        f"this {type(model).__name__} differs from the one that pydantic makes of its JSON, for"
        " example in a secret, an excluded field or a field without a type"
    )


def read(kind: Any, form: Any) -> Any:
    """Validates the JSON form of a model. Raises ValueError if it does not fit."""
    return kind.model_validate_json(json.dumps(form))


def _fields(model: Any) -> tuple[object, ...]:
    return *(getattr(model, name) for name in type(model).model_fields), model.model_extra
