"""Draws scenarios from a seed, until they cover each pair of features, and each feature with each
event."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import combinations, product
from random import Random

from life_cycle_model import ATTEMPTS, FAILURES, FEATURES, SERVER_EVENTS, Model, Setup

WORLDS = {"one host": SERVER_EVENTS[:2], "three hosts": SERVER_EVENTS[2:]}
"""The events that happen to all scenarios of a world at once."""
ENDS_OF_RUNNING = {
    "succeed": "succeed",
    "reject": "reject",
    "cancel while running": "cancel",
    "cancel instance while running": "cancel instance",
    **{f"{failure} in the last attempt": failure for failure in FAILURES},
}
ENDS_OF_WAITING = {
    "cancel while waiting": "cancel",
    "cancel instance while waiting": "cancel instance",
    **{end: end for end in ("expire", "purge", "remove", "drop", "delete queue")},
}
ENDS = ENDS_OF_RUNNING | ENDS_OF_WAITING
"""Each kind of end, with its action."""
INTERRUPTIONS = ("postpone", *FAILURES)
REVIVALS = ("redrive", "retry")
EVENTS = (*ENDS, *INTERRUPTIONS, *REVIVALS, *SERVER_EVENTS)
CANDIDATES = 60
"""Each scenario is the best of so many. Fewer scenarios need fewer pools."""

Pair = frozenset[str]
PAIRS = {Pair(it) for it in (*combinations(FEATURES, 2), *product(FEATURES, EVENTS))}
IMPOSSIBLE = {
    Pair(("schedule", "call")): "a schedule waits for no answer",
    Pair(("schedule", "key")): "a schedule has no key",
    Pair(("schedule", "priority")): "a schedule has no priority",
    Pair(("step", "key")): "the key of a start is the id of its instance, and steps have none",
    Pair(("key", "cancel instance while running")): "steps have no key",
    Pair(("key", "cancel instance while waiting")): "steps have no key",
}


@dataclass(frozen=True)
class Scenario:
    world: str
    setup: Setup
    script: tuple[str, ...]

    def __str__(self) -> str:
        names = (it for it in FEATURES if self.setup.has(it))
        limits = self.setup.attempts
        features = ", ".join(f"{it} {limits[it]}" if it in limits else it for it in names)
        return f"features: {features}\nscript: {', '.join(self.script)}"

    def pairs(self) -> set[Pair]:
        """The pairs that it tests. Two limits of attempts count only if one of them is reached."""
        features, events = self.setup.features, self._events()
        pairs = {Pair(it) for it in (*combinations(features, 2), *product(features, events))}
        last = {it for it in events if it.endswith("last attempt")}
        if not last:
            return pairs - {Pair(it) for it in combinations(ATTEMPTS, 2)}
        # Only the limit that decides is tested by the last attempt.
        overruled = [it for it in ATTEMPTS if it in features][1:]
        return pairs - {Pair(it) for it in product(overruled, last)}

    def _events(self) -> set[str]:
        """An event of the server counts if the job runs, and a revival if the job is dead."""
        model, events = Model(self.setup), set()
        for action in self.script:
            before, was_ended = model.state, model.first_end
            model.apply(action)
            if model.first_end and not was_ended:
                ends = ENDS_OF_RUNNING if before == "running" else ENDS_OF_WAITING
                events |= {end for end, its in ends.items() if its == action}
            elif (before == "dead" and action in REVIVALS) or (
                before == "running" and action in (*INTERRUPTIONS, *SERVER_EVENTS)
            ):
                events.add(action)
        return events


def draw(seed: int) -> list[Scenario]:
    random, scenarios = Random(seed), []
    missing = PAIRS - set(IMPOSSIBLE)
    for _ in range(len(missing)):
        if not missing:
            break
        wanted = random.choice(sorted(sorted(pair) for pair in missing))
        candidates = filter(None, (_draw_one(random, wanted) for _ in range(CANDIDATES)))
        if best := max(candidates, key=lambda it: len(it.pairs() & missing), default=None):
            scenarios.append(best)
            missing -= best.pairs()
    return scenarios


def _draw_one(random: Random, wanted: list[str]) -> Scenario | None:
    """A scenario with the wanted features and end, or None if what was drawn cannot be combined."""
    features = {it for it in FEATURES if it in wanted or random.random() < 0.6}
    for pair in random.sample(sorted(sorted(it) for it in IMPOSSIBLE), len(IMPOSSIBLE)):
        if features.issuperset(pair):
            features.remove(random.choice(pair))
    if "schedule" in features and "step" not in features:
        features.discard("header attempts")  # a schedule sets no headers
    limits = zip(ATTEMPTS, random.sample(range(1, 5), 4), strict=True)
    setup = Setup(frozenset(features), {place: n for place, n in limits if place in features})
    end = next((it for it in wanted if it in ENDS), None) or random.choice(list(ENDS))
    if {"cancel": not setup.has_id, "cancel instance": not setup.has("step")}.get(ENDS[end]):
        return None
    world = random.choice(list(WORLDS))
    return Scenario(world, setup, _draw_script(random, setup, end, WORLDS[world]))


def _draw_script(
    random: Random, setup: Setup, end: str, server_events: tuple[str, ...]
) -> tuple[str, ...]:
    model, script = Model(setup), list[str]()

    def do(*actions: str, given: bool = True) -> None:
        for action in actions if given else ():
            model.apply(action)
            script.append(action)

    def interrupt(action: str) -> None:
        is_last = model.attempts == setup.attempts_max
        do("postpone" if is_last else action)

    do("pause", "put", "browse")
    # A step with retries is sent again if its message expires, so only the last expiry is an end.
    needs_last = end.endswith("last attempt") or (end == "expire" and setup.is_resent)
    if end in ENDS_OF_RUNNING or random.random() < 0.7 or needs_last:
        do("resume")
        for action in random.sample(INTERRUPTIONS, random.randrange(3)):
            interrupt(action)
        while needs_last and model.attempts < setup.attempts_max:
            do("fail")
    do("follow", given=end in ENDS_OF_RUNNING)

    # The events of the server meet a job that runs, one that waits, or one that has ended.
    moment = random.choice(["early", "early", "before the end", "after the end"])
    do("read the metric", *server_events, given=moment == "early")
    if end in ENDS_OF_WAITING and model.state == "running":
        do("pause")
        interrupt(random.choice(INTERRUPTIONS))
    do("read the metric", *server_events, given=moment == "before the end")
    do("put again", "put for another tenant", given=setup.has("id"))
    do("let the schedule fire", given=setup.has("schedule"))
    do(ENDS[end])
    if model.is_deleted:
        do(*server_events, given=moment == "after the end")
        return tuple(script)

    do("resume", given=model.is_paused)
    do("follow", given=model.follower == "absent")
    do("read the metric", *server_events, given=moment == "after the end")
    if model.state != "dead" or random.random() < 0.7:
        do(random.choice(REVIVALS) if setup.has_id else "redrive")
        do("succeed", given=model.state == "running")
    do("read the metric")
    do("read the other group", given=setup.has("group"))
    # These make new jobs, which the model does not follow.
    do("put again", given=setup.has("id") and not setup.has("schedule", "step"))
    do("let the schedule fire", given=setup.has("schedule"))
    return tuple(script)
