"""Applications run a quick, a slow and a failing job. The server is killed during the slow one.

A job creates a file with its name. The slow one lasts until the file `go` exists.
"""

import os
import sys
import time
from pathlib import Path

from harness import Case, redrive, until


class Application:
    def put(self, job):
        self.send("celery", job)

    def test_jobs(self):
        os.environ.update(
            AWS_ACCESS_KEY_ID=self.key[0], AWS_SECRET_ACCESS_KEY=self.key[1], JOBS=self.folder
        )
        dead = self.create("failed")
        queue = self.create("celery", VisibilityTimeout=2, RedrivePolicy=redrive("failed", 100))
        self.spawn(*self.WORKER)
        self.put("slow")
        until(Path(self.folder, "slow").exists)
        self.put("quick")
        self.crash()
        time.sleep(3)  # longer than the visibility timeout
        Path(self.folder, "go").touch()
        until(lambda: self.counts(queue) == [0, 0, 0])
        self.assertTrue(Path(self.folder, "quick").exists())
        self.assertEqual(self.counts(dead), [0, 0, 0])
        changes = {"RedrivePolicy": redrive("failed", 2)}
        self.sqs.set_queue_attributes(QueueUrl=queue, Attributes=changes)
        self.put("failing")
        [got] = until(lambda: self.receive(dead, WaitTimeSeconds=20))
        self.assertEqual(got["Attributes"]["ApproximateReceiveCount"], "3")
        until(Path(self.folder, "failing").exists)


class Boto(Application, Case):
    WORKER = (sys.executable, "worker.py")


class Celery(Application, Case):
    WORKER = (sys.executable, "-m", "celery", "-A", "tasks", "worker", "--concurrency=1")

    def put(self, job):
        from tasks import task

        task.delay(job)


class JavaScript(Application, Case):
    WORKER = ("node", "consumer.js")
