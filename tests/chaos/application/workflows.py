"""The workflows of a user. `@` stands for the beginning of the names of its queues.

Python pools work on `jobs`, and pools in JavaScript on `scripts` and `held`. Takes from `held` are
paused until the end of a round, so a step there cannot begin, however slow the host is. A step
called `gated` runs until its caller lets it end. src/application/judge/cases.rs has the outcomes.
"""

DEFINITIONS = {
    "fan": """
        split = { queue = "@jobs" }
        part = { queue = "@scripts", after = ["split"], each = "split" }
        join = { queue = "@jobs", after = ["part"], input = "part" }
    """,
    "retried": """
        flaky = { queue = "@jobs", retries = 2, pause = "100ms" }
        last = { queue = "@scripts", after = ["flaky"], input = "flaky" }
    """,
    "failing": """
        broken = { queue = "@jobs" }
        never = { queue = "@scripts", after = ["broken"] }
    """,
    "refusing": """
        rejected = { queue = "@scripts" }
        never = { queue = "@jobs", after = ["rejected"] }
    """,
    "parent": """
        first = { queue = "@scripts" }
        child = { queue = "@fan.flow", after = ["first"], input = "first" }
        last = { queue = "@jobs", after = ["child"], input = "child" }
    """,
    "failing-child": """
        child = { queue = "@failing.flow" }
        never = { queue = "@jobs", after = ["child"] }
    """,
    "expired": """
        never = { queue = "@held", timeout = "500ms", retries = 1 }
    """,
    "late": """
        gated = { queue = "@jobs", timeout = "500ms" }
        never = { queue = "@scripts", after = ["gated"] }
    """,
    "saga": """
        ship = { queue = "@jobs", timeout = "3s" }
        refund = { queue = "@scripts", after_failure = ["ship"], cancel = true }
    """,
    "cancelled": """
        gated = { queue = "@scripts" }
        never = { queue = "@jobs", after = ["gated"] }
    """,
    "withdrawn": """
        never = { queue = "@held" }
    """,
    "withdrawn-child": """
        child = { queue = "@withdrawn.flow" }
    """,
}
