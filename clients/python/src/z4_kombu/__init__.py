"""Makes kombu know URLs that begin with `z4://`, so that an application needs no import for z4.

kombu has no entry point for transports. So `z4_kombu.pth` imports this module when Python starts, and it waits until
kombu has loaded its table of transports. Some installations skip such files. For those, this module is also listed as a
serializer, which kombu loads before Celery reads any URL. That serializer can neither write nor read anything.

This is not part of the package `z4`, because every program loads it. So it must import nothing.

PYTEST_DONT_REWRITE: without this word, pytest warns in every project that the module is already imported.
"""

import sys

NO_SERIALIZER = (None, None, "application/x-z4-none")
"""The encoder, the decoder and the content type that kombu expects from the entry point."""


def _register() -> None:
    sys.modules["kombu.transport"].TRANSPORT_ALIASES.setdefault("z4", "z4.celery.transport:Transport")


class _Lookout:
    """Sees each import go by, and leaves it to the other finders."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name == "kombu.connection":
            __import__("kombu.transport")
            _register()


if "kombu" in sys.modules:
    __import__("kombu.transport")
    _register()
else:
    sys.meta_path.insert(0, _Lookout())
