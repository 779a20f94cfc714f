"""A Celery application, and a function for a pool: see docs/load-balancer.md."""

import os

from celery import Celery
from kombu.asynchronous.aws import connection

import ringway

# kombu's receives ignore AWS_CA_BUNDLE, and trust only the authorities of certifi or botocore.
connection.get_cert_path = lambda _: os.environ["AWS_CA_BUNDLE"]

app = Celery("shop", broker="sqs://queue.example.com:8443")
app.conf.broker_transport_options = {
    "is_secure": True,
    "queue_name_prefix": "shop-",
    "visibility_timeout": 20,
}
app.conf.task_acks_late = True


def mail(order: str) -> None:
    """Stands for the work of a task."""
    with open("mails.txt", "a") as mails:
        mails.write(f"{order}\n")


send_mail = app.task(mail)


def pack(job: ringway.Job) -> None:
    """Stands for the work of a pool."""
    with open("orders.txt", "ab") as orders:
        orders.write(job.payload + b"\n")
