"""Uses the backend for Django of commit f51c540f, with a pool and in a unit test."""

import importlib
import os
import sys
from decimal import Decimal
from pathlib import Path

import django
from shell import serve, start, until

import ringway.testing

Path("settings.py").write_text("""
INSTALLED_APPS = ["ringway.django"]
OPTIONS = {"prefix": "shop-", "track": "1h", "retries": 0, "imports": ["billing"]}
TASKS = {"default": {"BACKEND": "ringway.django.RingwayBackend", "OPTIONS": OPTIONS}}
""")
Path("billing.py").write_text("""
from django.tasks import task
from ringway.django import retries

@task(takes_context=True)
@retries(1)
def charge(context, amount):
    assert context.attempt == 2
    return 2 * amount

@task
def refund():
    raise ValueError("no such customer")
""")
serve()
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
sys.path.insert(0, os.getcwd())
django.setup()
billing = importlib.import_module("billing")

start("work shop-default -n 1 --python ringway.django:worker")
charged, refunded = billing.charge.enqueue(Decimal("1.50")), billing.refund.enqueue()
until(lambda: all(it.refresh() or it.is_finished for it in (charged, refunded)))
assert billing.charge.get_result(charged.id).return_value == Decimal(3)
assert refunded.status == "FAILED" and refunded.errors[-1].exception_class is ValueError

with ringway.testing.Pool() as pool:
    result = billing.charge.using(priority=10).enqueue(4)
    pool.run()
    result.refresh()
    assert result.return_value == 8
