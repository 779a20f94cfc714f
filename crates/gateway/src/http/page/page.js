"use strict";
// Shows what /metrics says, every two seconds. Texts of users only ever become text nodes.

const QUEUES = 200;
const EVERY_MS = 2000;
/** Points of the small charts. */
const POINTS = 60;
/** Queues of dead letters whose first reason is shown. */
const REASONS = 10;

const $ = (selector, inside = document) => inside.querySelector(selector);
const storage = sessionStorage;
const history = { rate: [], slow: [] };
let before = null;
let isHeld = false;
let order = { column: "Waiting", ascending: false };
/** Counts the readings, since a later one can overtake an earlier one. */
let readings = 0;

/** Characters that are invisible, or reorder or break a line. The commands escape them too. */
const CONTROLS = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;
const SHORT_ESCAPES = { "\t": "\\t", "\n": "\\n", "\r": "\\r" };
const escapeOf = (control) =>
  SHORT_ESCAPES[control] ?? `\\u{${control.codePointAt(0).toString(16)}}`;

/** Text on one line, with escapes for its control characters. */
const asLine = (text) => String(text).replace(CONTROLS, escapeOf);
/** Text that keeps its lines and tabs. */
const asLines = (text) =>
  String(text)
    .replaceAll("\r\n", "\n")
    .replace(CONTROLS, (control) => ("\n\t".includes(control) ? control : escapeOf(control)));

/** An element with these children; texts stay texts, and only `pre` keeps their lines. */
function make(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else element.setAttribute(name, value);
  }
  const shown = tag === "pre" ? asLines : asLine;
  element.append(...children.map((child) => (child instanceof Node ? child : shown(child))));
  return element;
}

// ---- Figures ----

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

// ---- Requests ----

async function ask(path, options = {}) {
  const token = storage.getItem("token");
  const headers = token ? { authorization: `Bearer ${token}` } : {};
  const response = await fetch(path, { ...options, headers, cache: "no-store" });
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

async function ofQueue(name, action, body = {}, method = "POST") {
  // A browser removes such a part from a path, which then names another queue.
  if (name === "." || name === "..") throw new Error("Use `ringway queue` for this queue.");
  const path = `/v1/queues/${encodeURIComponent(name)}/${action}`;
  return JSON.parse(
    await ask(path, method === "POST" ? { method, body: JSON.stringify(body) } : { method }),
  );
}

async function refresh() {
  const prefix = $("#search").prefix.value.trim();
  const reading = ++readings;
  const text = await ask(`/metrics?queues=${QUEUES}&prefix=${encodeURIComponent(prefix)}`);
  if (reading !== readings) return;
  const now = { at: performance.now(), samples: parse(text), prefix };
  const seconds = before ? (now.at - before.at) / 1000 : 0;
  const queues = withRates("queue", now, seconds);
  showSummary(now, seconds);
  showQueues(queues);
  showShards(withRates("shard", now, seconds));
  await showDeadLetters(queues);
  await showWorkflows(queues);
  await showPools(now);
  before = now;
}

/** Figures, and how much each of them has grown a second. */
function withRates(label, now, seconds) {
  const earlier = by(label, before?.samples ?? []);
  return [...by(label, now.samples)].map(([name, figures]) => {
    const then = earlier.get(name);
    const rate = (figure) =>
      then && seconds ? Math.max(0, (figures[figure] ?? 0) - (then[figure] ?? 0)) / seconds : 0;
    return { name, figures, rate };
  });
}

// ---- What is shown ----

function showSummary(now, seconds) {
  const shards = withRates("shard", now, seconds);
  const of = (name) => now.samples.find((sample) => sample.name === name)?.value ?? 0;
  const sum = (name) => shards.reduce((all, { figures }) => all + (figures[name] ?? 0), 0);
  const rate = (name) => shards.reduce((all, shard) => all + shard.rate(name), 0);
  const slow = before ? quantile(0.99, before.samples, now.samples) : null;
  for (const [line, value] of [
    [history.rate, rate("messages_delivered_total")],
    [history.slow, slow ?? 0],
  ]) {
    line.push(value);
    line.splice(0, line.length - POINTS);
  }
  const tiles =
    shards.length === 0
      ? []
      : [
          ["Put", `${number(rate("messages_put_total"))}/s`],
          ["Delivered", `${number(rate("messages_delivered_total"))}/s`, history.rate],
          ["99 % of requests within", milliseconds(slow), history.slow],
          ["Refused", `${number(rate("requests_refused_total"))}/s`],
          ["Connections", number(sum("connections"))],
          ["Memory", bytes(of("memory_bytes"))],
          ["Running for", time(of("uptime_seconds"))],
        ];
  $("#summary").replaceChildren(
    ...tiles.map(([name, value, line]) =>
      make("div", {}, make("dt", {}, name), make("dd", {}, value), ...(line ? [chart(line)] : [])),
    ),
  );
}

function chart(values) {
  const [svg, line] = ["svg", "polyline"].map((tag) =>
    document.createElementNS("http://www.w3.org/2000/svg", tag),
  );
  const highest = Math.max(...values, 1e-9);
  const points = values.map(
    (value, at) =>
      `${((at + POINTS - values.length) / (POINTS - 1)) * 100},${29 - (value / highest) * 28}`,
  );
  line.setAttribute("points", points.join(" "));
  svg.setAttribute("viewBox", "0 0 100 30");
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("aria-hidden", "true");
  svg.append(line);
  return svg;
}

/** What an operator should know about a queue, if there is anything. */
function finding({ name, figures, rate }) {
  const paused = ["", "puts paused", "takes paused", "paused"][figures.paused];
  if (paused) return paused;
  if (rate("refused_total") > 0) return "full: refuses messages";
  if (rate("expired_leases_total") > 0) return "leases run out: consumers are slow";
  const isOld = figures.ready > 0 && figures.oldest_seconds > 60 && !name.endsWith(".dead");
  if (isOld && rate("delivered_total") === 0) {
    return figures.waiting_takes + figures.subscriptions > 0
      ? "stuck"
      : "no consumer takes messages";
  }
  if (rate("dead_letters_total") > 0) return "messages fail for good";
  return "";
}

/** The columns of the queues: heading, value to sort by, text. */
const COLUMNS = [
  ["Queue", (queue) => queue.name],
  ["Waiting", (queue) => queue.figures.ready, number],
  ["Leased", (queue) => queue.figures.leased, number],
  ["Later", (queue) => queue.figures.delayed + queue.figures.scheduled, number],
  ["Oldest", (queue) => queue.figures.oldest_seconds, time],
  ["Put/s", (queue) => queue.rate("put_total"), number],
  ["Done/s", (queue) => queue.rate("acknowledged_total"), number],
  ["Size", (queue) => queue.figures.bytes, bytes],
  ["", finding],
];

function showQueues(queues) {
  const value = COLUMNS.find(([heading]) => heading === order.column)[1];
  const compare = (one, other) =>
    value(one) > value(other) ? 1 : value(one) < value(other) ? -1 : 0;
  // What needs attention stands first, whatever the order.
  queues.sort(
    (one, other) =>
      Boolean(finding(other)) - Boolean(finding(one)) ||
      (order.ascending ? 1 : -1) * compare(one, other) ||
      (one.name < other.name ? -1 : 1),
  );
  const headings = COLUMNS.map(([heading]) => {
    const sorts =
      order.column === heading ? { "aria-sort": order.ascending ? "ascending" : "descending" } : {};
    const onclick = () => {
      order = {
        column: heading,
        ascending: order.column === heading ? !order.ascending : heading === "Queue",
      };
      showQueues(queues);
    };
    return make(
      "th",
      { scope: "col", ...sorts },
      ...(heading ? [make("button", { type: "button", onclick }, heading)] : []),
    );
  });
  const rows = queues.map((queue) =>
    make(
      "tr",
      {},
      ...COLUMNS.map(([heading, read, format = String]) => {
        if (heading === "Queue") return make("td", {}, opener(queue.name));
        return make("td", heading ? {} : { class: "text bad" }, format(read(queue)));
      }),
    ),
  );
  fill($("#queues"), headings, rows);
  const more = queues.length === QUEUES ? `the first ${QUEUES}: search for others` : "";
  $("#shown").value = queues.length === 0 ? "There is no such queue." : more;
}

const opener = (name) => make("button", { type: "button", onclick: () => openQueue(name) }, name);

/** Fills a table, and keeps the focus where it was. */
function fill(table, headings, rows) {
  const buttons = () => [...table.querySelectorAll("button")];
  const focused = document.activeElement?.textContent;
  const hadFocus = table.contains(document.activeElement);
  table.replaceChildren(make("thead", {}, make("tr", {}, ...headings)), make("tbody", {}, ...rows));
  if (hadFocus)
    buttons()
      .find((button) => button.textContent === focused)
      ?.focus();
}

/** Shows a table of texts, or hides its section if there are none. */
function showTable(section, headings, rows) {
  section.hidden = rows.length === 0;
  const isText = (column) => rows.some((row) => /^[^\d–]/.test(row[column]));
  const style = (column) => (isText(column) ? { class: "text" } : {});
  fill(
    $("table", section),
    headings.map((text, column) => make("th", { scope: "col", ...style(column) }, text)),
    rows.map((row) =>
      make("tr", {}, ...row.map((cell, column) => make("td", style(column), cell))),
    ),
  );
}

function showShards(shards) {
  const percent = (share) => `${Math.round(share * 100)} %`;
  showTable(
    $("#shards"),
    ["Shard", "Busy", "CPU taken by others", "Requests/s", "Connections", "Longest turn"],
    shards.map(({ name, figures, rate }) => [
      name,
      percent(rate("busy_seconds_total")),
      percent(rate("cpu_taken_seconds_total")),
      number(rate("requests_total")),
      number(figures.connections),
      milliseconds(figures.turn_longest_seconds * 1000),
    ]),
  );
}
