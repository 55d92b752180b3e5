"""Amazon's model of SQS, and a record of the parts of it that the tests have used."""

from __future__ import annotations

from collections import defaultdict
from typing import Any, Iterator

import botocore.session
from botocore.model import OperationModel, Shape

SERVICE = botocore.session.Session().get_service_model("sqs")
ACTIONS = [SERVICE.operation_model(name) for name in SERVICE.operation_names]

#: For each protocol: the actions that have succeeded, the paths of the fields, and the codes of the errors.
USED: dict[str, set[str]] = defaultdict(set)

_PREFIX = "AWS.SimpleQueueService."
_PREFIXED = {"MessageNotInflight", "UnsupportedOperation", "QueueDeletedRecently", "PurgeQueueInProgress"}
_RENAMED = {
    "QueueDoesNotExist": f"{_PREFIX}NonExistentQueue",
    "QueueNameExists": "QueueAlreadyExists",
    "InvalidParameterValueException": "InvalidParameterValue",
    "MissingRequiredParameterException": "MissingParameter",
}
_STATUSES = {
    403: {"RequestThrottled", "InvalidSecurity", "AccessDenied", "InvalidClientTokenId", "SignatureDoesNotMatch"},
    404: {"ResourceNotFoundException", "InvalidAddress"},
}


def code(kind: str) -> str:
    """Returns the code of a type of error."""
    return _PREFIX + kind if kind in _PREFIXED or "Batch" in kind else _RENAMED.get(kind, kind)


def status(kind: str) -> int:
    """Returns the HTTP status of a type of error."""
    return next((number for number, kinds in _STATUSES.items() if kind in kinds), 400)


def example(shape: Shape | None) -> Any:
    """Returns a value with all fields of a shape, and all keys that the model lists for a map."""
    kind = shape and shape.type_name
    if kind == "structure":
        return {name: example(member) for name, member in shape.members.items()}
    if kind == "list":
        return [example(shape.member)]
    if kind == "map":
        return {key: example(shape.value) for key in shape.key.enum or ["key"] if key != "All"}
    return "value"


def paths(path: str, shape: Shape | None, value: Any) -> Iterator[str]:
    """Yields the fields that a value has, such as `SendMessageBatch.in.Entries.Id`."""
    kind = shape and shape.type_name
    if kind == "structure":
        for name in shape.members.keys() & value.keys():
            yield from paths(f"{path}.{name}", shape.members[name], value[name])
    elif kind == "list":
        for item in value:
            yield from paths(path, shape.member, item)
    elif kind == "map":
        for key, item in value.items():
            yield from paths(path, shape.value, item)
            if shape.key.enum and ".out." in path:
                yield f"{path}.{key}"
    else:
        yield path


def watch(sqs: Any) -> Any:
    """Records in `USED` what a client sends and gets. Returns the client."""
    used = USED[sqs.meta.service_model.protocol]

    def sent(model: OperationModel, params: Any, **_: Any) -> None:
        used.update(paths(f"{model.name}.in", model.input_shape, params))

    def answered(model: OperationModel, parsed: Any, **_: Any) -> None:
        if "Error" in parsed:
            used.add(parsed["Error"].get("Code"))
        else:
            used.update(paths(f"{model.name}.out", model.output_shape, parsed))

    sqs.meta.events.register("before-parameter-build", sent)
    sqs.meta.events.register("after-call", answered)
    return sqs
