"""Hooks and typed arguments of commit f51c540f. A pool imports this file, and it puts the jobs."""

import shutil
from datetime import date, timedelta
from decimal import Decimal

import ringway

app = ringway.Tasks("rentals", track="1h")
hooked = []


@app.around
def note(job):
    hooked.append(job.id)
    yield


@app.task
def extend(until, price):
    return {"until": until + timedelta(days=1), "price": 2 * price, "job": hooked[-1]}


if __name__ == "__main__":
    from shell import serve, start

    shutil.copy(__file__, ".")
    serve()
    start("work rentals -n 1 --python rentals:app")
    job = extend.put(date(2027, 1, 31), Decimal("0.10"))
    assert job.result(60) == {"until": date(2027, 2, 1), "price": Decimal("0.2"), "job": job.id}
