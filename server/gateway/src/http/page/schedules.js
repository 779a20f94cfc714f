// ---- The schedules of all queues, and one schedule ----

/** Schedules that are listed, and the pause between two readings of them. */
const [SCHEDULES, SCHEDULES_EVERY_MS] = [50, 10_000];

/** The last reading, or null if the next one is due. */
let schedules = null;

/** Why the latest run of an active schedule has put nothing, if that is so. */
const findingOfSchedule = ({ paused, refused, last }) =>
  !paused && refused?.at_ms > (last?.at_ms ?? 0) ? `refused: ${refused.reason}` : "";

const timesOf = ({ cron, zone = "UTC" }) => `${cron} (${zone})`;

async function readSchedules(queues) {
  const reading = { at: performance.now(), queues: queues.join(), all: [], isCut: false };
  for (const queue of queues) {
    if (reading.all.length > SCHEDULES) break;
    const page = await askFor(["schedules", queue]);
    reading.all.push(...page.schedules);
    reading.isCut ||= Boolean(page.next_cursor);
  }
  return reading;
}

/** Lists the schedules of the first queues that have any. */
async function showSchedules({ count, first }) {
  const isOld = performance.now() - schedules?.at > SCHEDULES_EVERY_MS;
  if (isOld || schedules?.queues !== first.join()) {
    schedules = await readSchedules(first).catch(() => schedules);
  }
  const all = schedules?.all ?? [];
  const key = (it) => `${findingOfSchedule(it) ? 0 : 1} ${it.rule.name} ${it.queue}`;
  all.sort((one, other) => (key(one) < key(other) ? -1 : 1));
  const rows = all.slice(0, SCHEDULES).map((schedule) => {
    const { queue, rule, paused, next_ms, last } = schedule;
    return [
      marked(link({ queue, schedule: rule.name }, rule.name), findingOfSchedule(schedule)),
      link({ queue }, queue),
      timesOf(rule),
      paused ? "paused" : next_ms > Date.now() ? fromNow(next_ms) : "now",
      last ? link(viewOfId(queue, last.id), fromNow(last.at_ms)) : "never",
    ];
  });
  const isCut = all.length > SCHEDULES || schedules?.isCut || count > first.length;
  if (isCut) rows.push(["`ringway schedule ls` lists more."]);
  showTable($("#schedules"), ["Schedule", "Queue", "Times", "Next run", "Last run"], rows);
}

async function showSchedule({ queue, schedule: name }) {
  const request = (method, ...verb) => askFor(["schedules", queue, ...verb], { method }, { name });
  const schedule = await attempt(async () => {
    const [found] = (await request()).schedules;
    if (!found) throw new Error("The queue has no schedule with this name.");
    return found;
  }, leaveOnly(queue));
  if (!schedule) return;
  const { rule, paused, next_ms, last, refused, priority, headers = {} } = schedule;
  const act = (words, ...what) =>
    acting(() => request(...what).finally(() => (schedules = null)), () => words);
  showActions(
    button("Run now", act("It has put its message.", "POST", "run")),
    button(paused ? "Resume" : "Pause", act("Done.", "POST", paused ? "resume" : "pause")),
    askingButton("Delete", "Delete this schedule?", act("The schedule was deleted.", "DELETE")),
    button("Refresh", showView),
    last && link(viewOfId(queue, last.id), "Its last run"),
    link({ queue }, "Its queue"),
  );
  $("#finding").textContent = asLine(findingOfSchedule(schedule));
  update(
    $("#figures"),
    paused ? tile("Next run", "paused") : timeTile("Next run", next_ms),
    last ? timeTile("Last run", last.at_ms) : tile("Last run", "never"),
  );
  const rules = [
    timesOf(rule),
    rule.overlap ? "Runs may overlap." : "A run is left out while the last one is not finished.",
    rule.skip_missed ? "Missed times are left out." : "Missed times have one run together.",
  ];
  const cards = [
    card("Times", rules.join("\n")),
    card("Payload", textOf(rule, "payload")),
    card("Tenant", rule.tenant),
    card("Priority", priority?.toString()),
    card("Headers", Object.entries(headers).map((it) => it.join(": ")).join("\n") || undefined),
    card("Last refusal", refused && `${moment(refused.at_ms)}: ${refused.reason}`),
  ];
  $("#content").replaceChildren(make("ol", { class: "cards" }, ...cards));
}
