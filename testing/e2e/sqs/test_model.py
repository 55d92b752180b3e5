"""Runs last, and fails if the other tests have left out a part of Amazon's model."""

from fnmatch import fnmatch

import model
import pytest

NEVER_GIVEN = {
    "Kms*": "z4 stores the settings for encryption, but calls no key service",
    "InvalidIdFormat": "Amazon has deprecated it; a bad handle gives ReceiptHandleIsInvalid",
    "OverLimit": "z4 does not limit the messages in flight",
    "*.PurgeQueueInProgress": "a second purge need not wait for a minute",
    "ReceiveMessage.out.*ListValues": "Amazon has reserved these fields, and a send with them is refused",
}


def test_every_field_and_error_was_used(request, protocol):
    files = {item.path for item in request.session.items}
    if request.config.option.keyword or files != set(request.path.parent.glob("test_*.py")):
        pytest.skip("only some of the tests have run")

    parts = {model.code(error.name) for error in model.SERVICE.error_shapes}
    for action in model.ACTIONS:
        for side, shape in {"in": action.input_shape, "out": action.output_shape}.items():
            parts.update(model.paths(f"{action.name}.{side}", shape, model.example(shape)))
    excused = {part for part in parts for pattern in NEVER_GIVEN if fnmatch(part, pattern)}
    assert parts - model.USED[protocol] == excused
    print(f"{protocol}: {len(parts - excused)} of {len(parts)} fields and errors in {len(model.ACTIONS)} actions")
