"""Shortens stack traces, logs and the names of types to what the server takes."""

TRACE_MAX = 8 << 10
LOG_MAX = 4 << 10
"""The server keeps so many bytes of a stack trace, and of the log of an attempt."""
TYPE_MAX = 255

_GAP = "\n[…]\n"


def cut_middle(text: str, size: int) -> str:
    """Returns a text as valid Unicode with at most `size` bytes. If it has more, its middle is left out."""
    data = text.encode(errors="replace")
    if len(data) <= size:
        return data.decode()
    half = (size - len(_GAP.encode())) // 2
    return data[:half].decode(errors="ignore") + _GAP + data[-half:].decode(errors="ignore")


def as_type(name: str) -> str:
    """Returns a valid type for the name that a framework gives a task. The end of such a name says most."""
    plain = name if name.isprintable() else "".join(filter(str.isprintable, name))
    return plain.encode()[-TYPE_MAX:].decode(errors="ignore")
