"""``ringway.django`` as an installed application, which makes ``manage.py check`` reliable."""

from importlib import import_module

from django.apps import AppConfig


class RingwayConfig(AppConfig):
    """Has no models."""

    name = "ringway.django"
    label = "ringway"

    def ready(self) -> None:
        """Django registers the checks of all backends only when this module is imported."""
        import_module("django.tasks")
