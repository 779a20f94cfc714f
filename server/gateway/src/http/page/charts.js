// ---- Charts of the last hour: the page collects the sums, and the server has each queue ----

const HOUR_MS = 3_600_000;
/** A chart spans at least this time. */
const SPAN_MS = 120_000;
/** A line is interrupted where the page has read nothing for this time. */
const GAP_MS = 150_000;

/** The minutes of the server's history, and the length of one. */
const [MINUTES, MINUTE_MS] = [60, 60_000];
const FRAME = { viewBox: "0 0 100 30", preserveAspectRatio: "none", "aria-hidden": "true" };

/** The figures of the whole server that this page has read. */
const points = [];
/** For each queue: its minutes, and when they were asked for. */
const histories = new Map();

function remember(values) {
  points.push({ at: Date.now(), ...values });
  while (points[0].at < Date.now() - HOUR_MS) points.shift();
}

/** A chart of one figure from 0 to its highest value, and a caption with its scales. */
function chart(figure, format = number) {
  const [first, last] = [points[0]?.at ?? 0, points.at(-1)?.at ?? 0];
  const span = Math.max(last - first, SPAN_MS);
  const highest = Math.max(0, ...points.map((point) => point[figure]));
  const steps = points.map((point, at) => {
    const verb = point.at - points[at - 1]?.at < GAP_MS ? "L" : "M";
    const x = 100 - ((last - point.at) / span) * 100;
    return `${verb}${x.toFixed(2)},${(29 - (point[figure] / (highest || 1)) * 28).toFixed(1)}`;
  });
  const during = time(Math.max(1, (last - first) / 1000)).replace(" ", "\u00a0");
  const caption = `peak ${format(highest)} in ${during}`;
  return [make("svg", FRAME, make("path", { d: steps.join("") })), make("small", {}, caption)];
}

/** Reads the history of the open queue, and of the listed ones once a minute. */
async function readHistories(queues, open) {
  const [at, names] = [performance.now(), queues.map(({ name }) => name)];
  for (const name of histories.keys()) if (!names.includes(name)) histories.delete(name);
  const age = (name) => at - (histories.get(name)?.at ?? -Infinity);
  const old = names.filter((name) => name !== open && age(name) >= MINUTE_MS);
  // Each has up to 4 KB, so one reading asks for only a few.
  const due = [...names.filter((name) => name === open), ...old.slice(0, 8)];
  for (const name of due) histories.set(name, { ...histories.get(name), at });
  await eachOf(due, async (name) => {
    const history = await askFor(["history", name]).catch(() => null);
    histories.set(name, { ...history, at });
  });
}

/** A bar for each minute of a queue, above a line as long as the known time, and a caption. */
function bars(name, figure) {
  const values = (histories.get(name)?.minutes ?? []).map((minute) => minute[figure]);
  const highest = Math.max(0, ...values);
  const left = (at) => (((MINUTES - values.length + at) * 100) / MINUTES).toFixed(2);
  const bar = (value, at) => `M${left(at)},29v-${((29 * value) / highest || 0).toFixed(1)}h1.4V29`;
  const d = `M${left(0)},29H100v1H${left(0)}${values.map(bar).join("")}`;
  const peak = `peak ${number(highest)}${figure === "waiting" ? "" : "/min"}`;
  const caption = values.length ? `${peak} in ${values.length}\u00a0min` : "no history";
  return [make("svg", FRAME, make("path", { class: "bars", d })), make("small", {}, caption)];
}

/** The bars of a queue for a cell of a table. */
function smallBars(name, figure) {
  const [drawing, caption] = bars(name, figure);
  return make("div", { class: "hour", role: "img", title: caption.textContent }, drawing);
}
