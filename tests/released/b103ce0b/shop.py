"""Tasks of commit b103ce0b. A pool imports this file; as a program, it puts their jobs."""

import shutil

import ringway

app = ringway.Tasks("shop", track="1h")


@app.task(retries=5)
def invoice(order: int) -> dict[str, int]:
    ringway.current_job().progress("printing")
    return {"order": order}


@app.task(name="refund", retries=0)
async def pay_back() -> None:
    raise ValueError("no such customer")


if __name__ == "__main__":
    from shell import raised, run, serve, start

    shutil.copy(__file__, ".")
    serve()
    first = invoice.put(order=7)
    start("work shop -n 1 --python shop:app")
    assert first.result(timeout=60) == {"order": 7} and invoice.job(first.id).state() == "done"

    later = invoice.options(id="order-8", tenant="shop-3", delay="1h")
    assert not later.put(8).duplicate and later.put(8).duplicate
    assert app.job("order-8").cancel() == "cancelled"
    assert "no such customer" in str(raised(ringway.JobFailed, pay_back.put().result, 60))
    raised(ringway.InvalidArgument, invoice.put)

    run("queue put shop --id order-9", '{"task": "invoice", "kwargs": {"order": 9}}')
    assert app.job("order-9").result(timeout=60) == {"order": 9}
    app.queue.put(invoice.payload(order=10), id="order-10")
    assert invoice.job("order-10").result(timeout=60) == {"order": 10}
