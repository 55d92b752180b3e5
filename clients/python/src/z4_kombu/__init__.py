"""Makes kombu know URLs that begin with `z4://`, so that a Celery application needs no import for z4.

kombu has no entry point for transports. It has one for serializers, which it loads before Celery reads any URL. So this
module is listed there. The serializer that it offers can neither write nor read anything.

This is not part of the package `z4`, because every program that uses kombu loads it, and must not have to load gRPC.
"""

from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES.setdefault("z4", "z4.celery.transport:Transport")

NO_SERIALIZER = (None, None, "application/x-z4-none")
"""The encoder, the decoder and the content type that kombu expects from the entry point."""
