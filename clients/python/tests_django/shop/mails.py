"""No worker imports this module at its start."""

from django import tasks


@tasks.task(queue_name="default")
def greet(name: str) -> str:
    return f"Hello, {name}"
