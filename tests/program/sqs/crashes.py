"""All state of SQS survives a crash, a checkpoint and a failover. `SEED` chooses other steps."""

import os
import random

from harness import Case, arn, bodies, client, fetch, handles, redrive, until


class State:
    def test_settings_handles_and_move_tasks_continue(self):
        dead = self.create("failed")
        queue = self.create("jobs", RedrivePolicy=redrive("failed", 1), MaximumMessageSize=2000)
        for body in "abc":
            self.send(queue, body)
        first, second, _ = self.receive(queue)
        self.hide(queue, first, 800)
        before, target = self.attributes(queue), self.create("target")
        self.ringway("queue put failed 1 2 3")
        self.sqs.start_message_move_task(
            SourceArn=arn("failed"), DestinationArn=arn("target"), MaxNumberOfMessagesPerSecond=1
        )
        ordered = self.create("ordered.fifo")
        self.send(ordered, "once", MessageGroupId="g")
        lost = self.receive(ordered, ReceiveRequestAttemptId="attempt")
        self.crash()
        again = self.receive(ordered, ReceiveRequestAttemptId="attempt")
        self.assertEqual((bodies(again), handles(again)), (["once"], handles(lost)))
        self.assertEqual(self.attributes(queue), before)
        until(lambda: self.task("failed")["Status"] == "COMPLETED")
        self.assertEqual(set(bodies(self.receive(target))), set("123"))
        self.delete(queue, first)
        self.hide(queue, second, 0)
        self.assertEqual(bodies(until(lambda: self.receive(dead))), ["b"])
        self.assertEqual(self.counts(queue), [0, 1, 0])


class OneHost(State, Case):
    def test_dead_letters_wait_for_their_queue_in_a_checkpoint(self):
        self.create("late")
        queue, long = self.create("early", RedrivePolicy=redrive("late", 1)), "long" * 50_000
        self.sqs.delete_queue(QueueUrl="late")
        self.send(queue, long)
        self.receive(queue, VisibilityTimeout=0)
        self.kill()
        self.ringway("data repartition data --partitions 7")
        self.start()
        dead = self.create("late")
        self.assertTrue(bodies(until(lambda: self.receive(dead))) == [long])

    def test_a_fifo_queue_agrees_with_a_model(self):
        queue, chance = self.create("model.fifo"), random.Random(os.environ.get("SEED", "1"))
        groups, flying = {name: [] for name in "abc"}, {}
        for step in range(1, 600):
            what = chance.choice(["send", "send", "receive", "delete", "delete", 0, 0, 0, 800])
            if step % 120 == 0:
                self.crash()
                waiting = sum(map(len, groups.values())) - len(flying)
                self.assertEqual(self.counts(queue), [waiting, len(flying), 0])
            elif what == "send":
                group = chance.choice("abc")
                groups[group].append(f"{group}{step}")
                self.send(queue, groups[group][-1], MessageGroupId=group)
            elif what == "receive":
                most, free = chance.randint(1, 10), 0
                got = self.receive(queue, most)
                for name, group in groups.items():
                    run = group[: [*(it in flying for it in group), True].index(True)]
                    own = [body for body in bodies(got) if body[0] == name]
                    self.assertEqual(own, run[: len(own)], step)
                    free += len(run)
                self.assertEqual(len(got), min(most, free), step)
                flying.update((it["Body"], it) for it in got)
            elif flying:
                body = chance.choice(list(flying))
                if what == "delete":
                    self.delete(queue, flying.pop(body))
                    groups[body[0]].remove(body)
                else:
                    self.hide(queue, flying[body] if what else flying.pop(body), what)


class Cluster(State, Case):
    @classmethod
    def start(cls):
        flags = "--shards 1 --data {0} --listen 127.0.0.{0} --cluster-listen 127.0.0.{0}"
        cls.server, *_ = (cls.serve(flags.format(host)) for host in (1, 2, 3))
        cls.ringway("cluster init")
        for host in 2, 3:
            cls.ringway(f"cluster join 127.0.0.1 --address 127.0.0.{host}")
        cls.sqs = client(cls.key, "http://127.0.0.2:7311", attempts=12)

    def crash(self):
        self.kill()
        until(lambda: fetch("http://127.0.0.2:7311/v1/queues")[0] == 200)


class Balanced(Cluster):
    @classmethod
    def start(cls):
        super().start()
        cls.ringway("cluster balance")
