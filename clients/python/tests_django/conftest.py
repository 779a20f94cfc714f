"""The tests of the backend for Django, which scripts/django.sh runs with Python 3.12 or newer."""

from project import project, set_up, shop

__all__ = ["project", "set_up", "shop"]
