"""A Celery application with the broker settings of docs/sqs.md."""

from celery import Celery
from worker import run

app = Celery("tasks")
app.conf.broker_url = "sqs://127.0.0.1:7311"
app.conf.broker_transport_options = {"is_secure": False}
app.conf.task_acks_late = True
app.conf.task_acks_on_failure_or_timeout = False
task = app.task(run)
