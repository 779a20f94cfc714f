"""``ringway.Tasks`` in a process of Django."""

import os
from typing import Any

import django

import ringway

django.setup()
app = ringway.Tasks(os.environ["SHOP_PREFIX"] + "default", os.environ["SHOP_SERVER"])


@app.task(retries=0)
def session() -> Any:
    from shop import tasks

    return tasks.session.call()


@app.task(retries=0)
def forgets_to_commit() -> None:
    from shop import tasks

    tasks.forgets_to_commit.call("manual")
