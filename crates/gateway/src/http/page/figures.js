// ---- Requests to the server, and its figures ----

/** Reads the format of Prometheus: [{ name, labels, value }]. */
function parse(text) {
  const samples = [];
  for (const line of text.split("\n")) {
    const found = /^(\w+)(?:\{(.*)\})? (\S+)$/.exec(line);
    if (!found) continue;
    const labels = {};
    for (const [, name, value] of (found[2] ?? "").matchAll(/(\w+)="((?:\\.|[^"\\])*)"/g)) {
      labels[name] = value.replace(/\\(.)/g, (_, letter) => (letter === "n" ? "\n" : letter));
    }
    samples.push({ name: found[1].replace("ringway_", ""), labels, value: Number(found[3]) });
  }
  return samples;
}

/** The figures of each queue or shard: a Map from its name to { metric: value }. */
function by(label, samples) {
  const subjects = new Map();
  for (const { name, labels, value } of samples) {
    const subject = labels[label];
    if (subject === undefined || labels.le !== undefined || labels.pid !== undefined) continue;
    const figures = subjects.get(subject) ?? subjects.set(subject, {}).get(subject);
    const key = name.replace("queue_", "");
    figures[key] = (figures[key] ?? 0) + value;
  }
  return subjects;
}

/** How many milliseconds a share of the requests took at most, between two readings. */
function quantile(share, earlier, later) {
  const buckets = new Map();
  for (const [samples, sign] of [
    [earlier, -1],
    [later, 1],
  ]) {
    for (const { name, labels, value } of samples) {
      if (name !== "request_duration_seconds_bucket") continue;
      const bound = labels.le === "+Inf" ? Infinity : Number(labels.le);
      buckets.set(bound, (buckets.get(bound) ?? 0) + sign * value);
    }
  }
  const sorted = [...buckets].sort(([one], [other]) => one - other);
  const all = sorted.at(-1)?.[1] ?? 0;
  if (all <= 0) return null;
  let [from, passed] = [0, 0];
  for (const [bound, count] of sorted) {
    if (count >= share * all) {
      if (bound === Infinity) return from * 1000;
      return (from + ((share * all - passed) / (count - passed)) * (bound - from)) * 1000;
    }
    [from, passed] = [bound, count];
  }
  return null;
}

const short = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const number = (value) => short.format(Math.round(value * 10) / 10);
const bytes = (value) => {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  return `${(value / 1024 ** power).toFixed(power ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
};
const milliseconds = (value) => (value === null ? "–" : `${value.toPrecision(2) * 1} ms`);
const time = (seconds) => {
  if (!seconds) return "–";
  for (const [unit, length] of [
    ["d", 86400],
    ["h", 3600],
    ["min", 60],
  ]) {
    if (seconds >= 2 * length) return `${Math.floor(seconds / length)} ${unit}`;
  }
  return `${Math.round(seconds)} s`;
};

const moment = (ms) => new Date(ms).toLocaleString();
const fromNow = (ms) => {
  const length = time(Math.max(1, Math.abs(ms - Date.now()) / 1000));
  return ms > Date.now() ? `in ${length}` : `${length} ago`;
};
const counted = (count, one, many = `${one}s`) => `${number(count)} ${count === 1 ? one : many}`;

/** A request fails after this time, so that a server that hangs is not shown as healthy. */
const PATIENCE_MS = 15_000;

async function ask(path, options = {}) {
  const token = sessionStorage.getItem("token");
  const headers = token ? { authorization: `Bearer ${token}` } : {};
  // An action on a large queue may take longer.
  const signal = options.method ? null : AbortSignal.timeout(PATIENCE_MS);
  const response = await fetch(path, { ...options, headers, signal, cache: "no-store" });
  const text = await response.text();
  if (response.ok) return text;
  let detail = text;
  try {
    detail = JSON.parse(text).detail ?? text;
  } catch {
    /* It is no JSON. */
  }
  throw Object.assign(new Error(detail || response.statusText), { status: response.status });
}

/** Asks for the document at the path with these parts. */
async function askFor(parts, options, query) {
  // A browser removes such a part from a path, which then names something else.
  if (parts.some((part) => [".", "..", ""].includes(part))) {
    throw new Error("A browser cannot ask for this name: use the command `ringway`.");
  }
  const path = `/v1/${parts.map(encodeURIComponent).join("/")}`;
  return JSON.parse(await ask(query ? `${path}?${new URLSearchParams(query)}` : path, options));
}

/** Requests that run at once. A browser has six connections, and actions need one too. */
const AT_ONCE = 4;

/** Calls an async function for each item. */
function eachOf(items, use) {
  const left = items.values();
  const work = async () => {
    for (const item of left) await use(item);
  };
  return Promise.all(Array.from({ length: AT_ONCE }, work));
}

const ofQueue = (name, action, body = {}) =>
  askFor(["queues", name, action], { method: "POST", body: JSON.stringify(body) });

/** The figures of each queue or shard, and how much they have grown a second between readings. */
function withRates(label, before, now) {
  const earlier = by(label, before?.samples ?? []);
  return [...by(label, now.samples)].map(([name, figures]) => {
    const then = earlier.get(name);
    const growth = (figure) => Math.max(0, (figures[figure] ?? 0) - (then[figure] ?? 0));
    const rate = (figure) => (then ? growth(figure) / ((now.at - before.at) / 1000) : 0);
    return { name, figures, rate, hasRates: Boolean(then) };
  });
}
