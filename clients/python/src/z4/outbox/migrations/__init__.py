"""The migrations for Django."""
