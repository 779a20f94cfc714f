"""A schedule never stops silently."""

from __future__ import annotations

import shutil
import subprocess
import time
from pathlib import Path

import pytest
from operating import client_fixture, metric, take, wait_for_metric  # noqa: F401
from pools import PATIENCE
from server import serving, until

import ringway

EACH_SECOND = "* * * * * *"
YEAR = 365 * 86_400
CLOCK = """
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
  int code = syscall(SYS_clock_gettime, clock, now);
  if (clock == CLOCK_REALTIME && !access(AHEAD, F_OK)) now->tv_sec += YEAR;
  return code;
}
"""
"""A clock that is a year ahead while the file ``AHEAD`` exists."""


def test_left_out_runs_reach_the_log_and_the_metrics(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with serving(tmp_path) as address, ringway.connect(address) as client:
        backups, log = client.declare("backups"), list[str]()

        def is_logged() -> bool:
            log.append(capfd.readouterr().err)
            return "clockwork" in "".join(log)

        backups.set_schedule("clockwork", cron=EACH_SECOND)
        take(backups).fail("no tape", delay=86_400)
        wait_for_metric(address, "ringway_schedules_failing", 1, queue="backups")
        assert metric(address, "ringway_schedules", queue="backups") == 1
        assert metric(address, "ringway_schedule_runs_left_out_total", queue="backups")
        assert backups.schedules()[0].refused_reason
        until(is_logged, PATIENCE)
        backups.set_schedule("clockwork", cron=EACH_SECOND, overlap=True)
        take(backups)
        wait_for_metric(address, "ringway_schedules_failing", 0, queue="backups")


@pytest.mark.parametrize("end", ["purged", "only acknowledged"])
def test_an_instance_that_has_lost_its_step_does_not_stop_its_schedule(
    client: ringway.Client, name: str, end: str
) -> None:
    reports, flow = client.declare(name), client.flow(name)
    flow.define(f"[sum]\nqueue = '{name}'")
    flow.set_schedule("often", cron=EACH_SECOND)
    if end == "purged":
        until(reports.purge, PATIENCE)
    else:
        take(reports).ack()
    take(reports)
    flow.remove_schedule("often")
    assert len(flow.runs()) >= 2


def test_the_steps_of_a_schedule_have_its_tenant(client: ringway.Client, name: str) -> None:
    reports, flow = client.declare(name), client.flow(name)
    flow.define(f"[sum]\nqueue = '{name}'")
    flow.set_schedule("rare", cron="@yearly", tenant="ann")
    flow.run_schedule("rare")
    assert take(reports).tenant == "ann"


@pytest.mark.skipif(not shutil.which("cc"), reason="the wrong clock needs a C compiler")
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_a_schedule_follows_a_corrected_clock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    ahead, library = tmp_path / "ahead", tmp_path / "clock.so"
    build = ["cc", "-shared", "-fPIC", f'-DAHEAD="{ahead}"', f"-DYEAR={YEAR}", "-o", str(library)]
    subprocess.run([*build, "-xc", "-"], input=CLOCK, text=True, check=True)
    monkeypatch.setenv("LD_PRELOAD", str(library))
    flags = "--data", str(tmp_path / "data")

    def has_run_ahead(queue: ringway.Queue) -> bool:
        return (queue.schedules()[0].last or 0) > time.time() + YEAR / 2

    ahead.touch()
    with serving(tmp_path, *flags) as address, ringway.connect(address) as client:
        queue = client.declare("jobs")
        queue.set_schedule("often", cron=EACH_SECOND, overlap=True)
        until(lambda: has_run_ahead(queue), PATIENCE)
        if not restarts:
            ahead.unlink()
            return until(lambda: not has_run_ahead(queue), PATIENCE)
    ahead.unlink()
    with serving(tmp_path, *flags) as address, ringway.connect(address) as client:
        queue = client.open("jobs")
        until(lambda: not has_run_ahead(queue), PATIENCE)


def test_a_job_with_the_id_of_a_run_does_not_absorb_it(client: ringway.Client, name: str) -> None:
    queue, now = client.declare(name), int(time.time())
    times = (time.gmtime(now + later) for later in range(600))
    ids = [time.strftime("tick-%Y%m%dT%H%M%SZ", it) for it in times]
    queue.put_many([ringway.NewMessage("", id=it, delay=3600) for it in ids])
    queue.set_schedule("tick", "run", cron=EACH_SECOND)
    run = take(queue)
    assert run.payload == b"run" and run.id in [f"{it}.2" for it in ids]


def test_the_job_of_a_schedule_has_its_attributes(client: ringway.Client, name: str) -> None:
    reports = client.declare(name)
    reports.set_schedule(
        "rare",
        '{"task": "sum"}',
        cron="@yearly",
        priority=5,
        attempts=2,
        time_limit="90s",
        on_failure="alarm",
        headers={"trace": "a81f"},
    )
    headers = {
        "ringway-attempts": "2",
        "ringway-timeout": "90000",
        "ringway-on-failure": "alarm",
        "trace": "a81f",
    }
    (schedule,) = reports.schedules()
    assert (schedule.priority, schedule.headers) == (5, headers)
    reports.run_schedule("rare")
    job, expected = take(reports), {**headers, "ringway-task": "sum"}
    assert job.priority == 5
    assert {key: job.headers[key].decode() for key in expected} == expected
    with pytest.raises(ringway.Refused, match="reserved"):
        reports.set_schedule("rare", cron="@yearly", headers={"ringway-reply-to": "other.flow"})
