// ---- Charts of the figures that this page has read in the last hour ----

const HOUR_MS = 3_600_000;
/** A chart spans at least this time. */
const SPAN_MS = 120_000;
/** A line is interrupted where the page has read nothing for this time. */
const GAP_MS = 150_000;

/** The points of each queue by its name, and those of the server under the empty name. */
const histories = new Map();

function remember(name, values) {
  const points = histories.get(name) ?? histories.set(name, []).get(name);
  points.push({ at: Date.now(), ...values });
}

function forgetOldPoints() {
  for (const [name, points] of histories) {
    while (points[0]?.at < Date.now() - HOUR_MS) points.shift();
    if (points.length === 0) histories.delete(name);
  }
}

/** A chart of one figure from 0 to its highest value, and a caption with its scales. */
function chart(name, figure, format = number) {
  const points = (histories.get(name) ?? []).filter((point) => point[figure] !== undefined);
  const [first, last] = [points[0]?.at ?? 0, points.at(-1)?.at ?? 0];
  const span = Math.max(last - first, SPAN_MS);
  const highest = Math.max(0, ...points.map((point) => point[figure]));
  const steps = points.map((point, at) => {
    const verb = point.at - points[at - 1]?.at < GAP_MS ? "L" : "M";
    const x = 100 - ((last - point.at) / span) * 100;
    return `${verb}${x.toFixed(2)},${(29 - (point[figure] / (highest || 1)) * 28).toFixed(1)}`;
  });
  const frame = { viewBox: "0 0 100 30", preserveAspectRatio: "none", "aria-hidden": "true" };
  const during = time(Math.max(1, (last - first) / 1000)).replace(" ", "\u00a0");
  const caption = `peak ${format(highest)} in ${during}`;
  return [make("svg", frame, make("path", { d: steps.join("") })), make("small", {}, caption)];
}
