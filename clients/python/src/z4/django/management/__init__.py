"""The management commands of z4."""
