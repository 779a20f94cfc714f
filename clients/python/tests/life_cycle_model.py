"""The life cycle of a job as a reference model. It follows docs/jobs.md, and does no I/O.

A job has features, and a script of actions happens to it. After each action, the model predicts a
view: all that users can see of the job.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

ATTEMPTS = ("header attempts", "task attempts", "pool attempts", "queue attempts")
"""The places that can limit attempts. The first one that is set decides, up to the last one."""
ATTEMPTS_DEFAULT = 16
FEATURES = (
    *("id", "tracking", "tenant", "limit", "key", "priority", "expiry", "group"),
    *("call", "step", "schedule", *ATTEMPTS),
)
FAILURES = ("fail", "kill worker", "kill pool")
SERVER_EVENTS = ("stop server", "kill server", "move leader", "kill leader")
REMOVALS = ("purge", "remove", "drop", "delete queue")
TENANT, KEY, PRIORITY, RESULT = "shop-3", b"customer-7", 5, "receipt"

View = dict[str, object]


@dataclass(frozen=True)
class Setup:
    """The features of a job, and the limit at each place of ``ATTEMPTS`` that is among them."""

    features: frozenset[str]
    attempts: Mapping[str, int]

    def has(self, *features: str) -> bool:
        """Whether the job has one of these features."""
        return not self.features.isdisjoint(features)

    @property
    def attempts_max(self) -> int:
        limit = next((self.attempts[it] for it in ATTEMPTS if self.has(it)), ATTEMPTS_DEFAULT)
        if self.has("queue attempts") and not self.is_resent:
            return min(limit, self.attempts["queue attempts"])
        return limit

    @property
    def has_id(self) -> bool:
        """The id of a start or a schedule belongs to the instance, and not to its step."""
        return self.has("tracking") or (self.has("id", "schedule") and not self.has("step"))

    @property
    def is_resent(self) -> bool:
        """Whether each attempt has a message of its own, as those of a step with retries do."""
        return self.features >= {"step", "header attempts"}


class Model:
    """One job in a queue of its own, whose pool has a free worker.

    The follower is a second job with the same key and tenant. It ends as soon as it runs, and so
    shows whether the first job holds its key and its place in the limit.
    """

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self.state = "absent"
        self.attempts = 0
        self.runs: list[int] = []
        """The number of the attempt in each run of the function."""
        self.first_end: str | None = None
        self.instance = "running"
        self.answers: list[str] = []
        """What callers have got: one answer for each end."""
        self.follower = "absent"
        self.is_paused = False
        self.is_deleted = False
        self.ended: Counter[str] = Counter()
        """The ends of jobs with an id, since the last event of the server."""
        self.reply: object = None
        """The answer to the last action."""

    def apply(self, action: str) -> None:
        self.reply = None
        match action:
            case "put":
                self.state = "waiting"
            case "pause" | "resume":
                self.is_paused = action == "pause"
            case "follow":
                self.follower = "waiting"
            case "postpone":
                self.state, self.attempts = "waiting", self.attempts - 1
            case _ if action in FAILURES and self.attempts < self.setup.attempts_max:
                self.state = "waiting"
                self.ended["removed"] += self.setup.is_resent and self.setup.has_id
            case _ if action in (*FAILURES, "reject"):
                self._end("dead")
            case "succeed":
                self._end("done")
            case "cancel":
                self.reply = "cancelling" if self.state == "running" else "cancelled"
                self._end("cancelled")
            case "cancel instance":
                self._end("cancelled")
                self.instance = "cancelled"
            case "put again" | "put for another tenant" if self.setup.features >= {"call", "step"}:
                # A workflow answers callers itself, and ignores a call that is only repeated.
                self.answers += [] if action == "put again" else ["failed"]
            case "expire":
                self._end("expired")
            case _ if action in REMOVALS:
                self._end("removed")
                self.is_deleted = action == "delete queue"
                self.follower = "waiting" if action == "drop" else self.follower
            case "redrive" | "retry":
                self._revive(action)
            case _ if action in SERVER_EVENTS:
                self.ended.clear()
            case _:
                self.reply = self._answer(action)
        self._deliver()

    def view(self) -> View:
        setup = self.setup
        view: View = {
            "reply": self.reply,
            "runs": len(self.runs),
            "runs of the follower": int(self.follower == "done"),
            "dead letters": int(self.state == "dead"),
        }
        if not self.is_deleted:
            states = [self.state, self.follower]
            view["waiting, leased"] = states.count("waiting"), states.count("running")
        if setup.has_id:
            is_kept = setup.has("tracking") or self.state == "dead"
            is_known = self.is_unfinished or (is_kept and not self.is_deleted)
            view["state"] = self.state if is_known else None
            view["wait"] = "NoSuchQueue" if self.is_deleted else self.first_end
            if is_known and not setup.is_resent:
                view["attempts"] = self.attempts
        if not setup.is_resent:
            view["attempts of the runs"] = list(self.runs)
        if setup.has("step"):
            view["instance"] = self.instance
        if setup.has("call"):
            view["answers"] = list(self.answers)
        return view

    @property
    def is_unfinished(self) -> bool:
        return self.state in ("waiting", "running")

    def _end(self, state: str) -> None:
        self.state = state
        self.first_end = self.first_end or state
        self.instance = "done" if state == "done" else "failed"
        self.ended[state] += self.setup.has_id
        self.answers.append(RESULT if state == "done" else "failed")

    def _revive(self, action: str) -> None:
        """Only a dead job returns, and its attempts begin again."""
        if self.state == "dead":
            self.state, self.attempts, self.instance = "waiting", 0, "running"
            self.reply = "revived"
        elif action == "retry":
            self.reply = "Conflict" if self.setup.has("tracking") else "NoSuchJob"

    def _deliver(self) -> None:
        if self.is_paused:
            return
        if self.state == "waiting":
            self.state, self.attempts = "running", self.attempts + 1
            self.runs.append(self.attempts)
        is_held = self.state == "running" and self.setup.has("key", "limit")
        if self.follower == "waiting" and not is_held:
            self.follower = "done"
            self.ended["done"] += self.setup.has("tracking")

    def _answer(self, question: str) -> object:
        """The reply to an action that does not change the job."""
        has = self.setup.has
        match question:
            case "browse":
                values = {"tenant": TENANT, "key": KEY, "priority": PRIORITY}
                return {name: value for name, value in values.items() if has(name)}
            case "put again":
                return "duplicate" if self.is_unfinished or has("step") else "stored"
            case "put for another tenant":
                return "Conflict"
            case "let the schedule fire":
                return "left out" if self.is_unfinished else "started"
            case "read the other group":
                return int(self.state in ("done", "dead"))
            case "read the metric":
                return dict(+self.ended)
        raise ValueError(f"the model has no action {question!r}")
