import json
import os

SECRET_KEY = "for tests"
USE_TZ = True
INSTALLED_APPS = ["shop"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "postgres",
        "USER": "test",
        "HOST": os.environ["SHOP_DATABASE"],
        **json.loads(os.environ.get("SHOP_CONNECTIONS", "{}")),
    }
}
TASKS = {
    "default": {
        "BACKEND": "ringway.django.RingwayBackend",
        "QUEUES": ["default", "mails"],
        "OPTIONS": {"address": os.environ["SHOP_SERVER"], "prefix": os.environ["SHOP_PREFIX"]},
    },
    "immediate": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
}
