// ---- Requests to the server, and its figures ----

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

/** A proxy may serve the page under a path of its own. */
const BASE = location.origin + location.pathname.replace(/\/+$/, "");

async function ask(path, options = {}) {
  const token = sessionStorage.getItem("token");
  const headers = token ? { authorization: `Bearer ${token}` } : {};
  // An action on a large queue may take longer.
  const signal = options.method ? null : AbortSignal.timeout(PATIENCE_MS);
  const response = await fetch(BASE + path, { ...options, headers, signal, cache: "no-store" });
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

/** Gives each queue or shard a function for the growth of a figure in a second between readings. */
function withRates(subjects, earlier = [], seconds = 0) {
  const known = new Map(earlier.map(({ name, figures }) => [name, figures]));
  return subjects.map((it) => {
    const then = known.get(it.name);
    const rate = (figure) => (then ? Math.max(0, it.figures[figure] - then[figure]) / seconds : 0);
    return { ...it, rate };
  });
}

const post = (parts, query, body) => askFor(parts, { method: "POST", body }, query);
