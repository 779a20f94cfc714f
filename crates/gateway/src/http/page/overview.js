// ---- The summary, the queues and the shards ----

/** Queues that are read at most. */
const QUEUES = 200;
/** For how long a queue or a pool is marked after a failure. */
const FAILING_MS = 60_000;
const FAILS_FOR_GOOD = "messages fail for good";

let order = { column: "Waiting", ascending: false };
let shownQueues = [];
/** For each queue: when each of its counters last grew. */
let growths = new Map();
/** For each queue whose dead letters move on: the queue that gets them. */
let letterTargets = new Map();

const lettersOf = (name) => letterTargets.get(name) ?? `${name}.dead`;
const holdsLetters = (name) => name.endsWith(".dead") || [...letterTargets.values()].includes(name);

function showSummary(before, now) {
  const shards = withRates("shard", before, now);
  if (shards.length === 0) return update($("#summary"));
  const of = (name) => now.samples.find((sample) => sample.name === name)?.value ?? 0;
  const sum = (name) => shards.reduce((all, { figures }) => all + (figures[name] ?? 0), 0);
  const rate = (name) => shards.reduce((all, shard) => all + shard.rate(name), 0);
  const [put, delivered] = [rate("messages_put_total"), rate("messages_delivered_total")];
  const slow = before ? quantile(0.99, before.samples, now.samples) : null;
  if (before) remember({ put, delivered, slow: slow ?? 0 });
  return update(
    $("#summary"),
    tile("Put", `${number(put)}/s`, ...chart("put")),
    tile("Delivered", `${number(delivered)}/s`, ...chart("delivered")),
    tile("p99 of requests", milliseconds(slow), ...chart("slow", milliseconds)),
    tile("Refused", `${number(rate("requests_refused_total"))}/s`),
    tile("Connections", number(sum("connections"))),
    tile("Memory", bytes(of("memory_bytes"))),
    tile("Running for", time(of("uptime_seconds"))),
  );
}

/** Gives each queue its finding. */
function judge(queues, now) {
  const earlier = growths;
  growths = new Map();
  const reached = now.samples.filter(({ name }) => name === "queue_limit_reached");
  const limits = new Map(reached.map(({ labels }) => [labels.queue, labels.limit]));
  const moves = now.samples.filter(({ name }) => name === "queue_dead_letter_target");
  letterTargets = new Map(moves.map(({ labels }) => [labels.queue, labels.target]));
  for (const queue of queues) {
    const { name, figures, rate } = queue;
    const grewAt = earlier.get(name) ?? {};
    for (const figure of Object.keys(figures)) if (rate(figure) > 0) grewAt[figure] = now.at;
    growths.set(name, grewAt);
    queue.finding = findingOf(queue, (figure) => now.at - grewAt[figure] < FAILING_MS);
    queue.limit = LIMITS.find(([option]) => option === limits.get(name))?.[1].toLowerCase();
  }
}

/** What an operator should know about a queue, if there is anything. */
function findingOf({ name, figures, hasRates }, hasGrown) {
  const paused = ["", "puts paused", "takes paused", "paused"][figures.paused];
  if (paused) return paused;
  if (hasGrown("refused_total")) return "full: refuses messages";
  if (hasGrown("expired_leases_total")) return "leases run out: consumers are slow";
  const isOld = figures.ready > 0 && figures.oldest_seconds > 60 && !holdsLetters(name);
  if (isOld && hasRates && !figures.limited && !hasGrown("delivered_total")) {
    const hasConsumers = figures.waiting_takes + figures.subscriptions > 0;
    return hasConsumers ? "stuck" : "no consumer takes messages";
  }
  return hasGrown("dead_letters_total") ? FAILS_FOR_GOOD : "";
}

/** The name of a queue with its finding, and with the limit that holds back its jobs. */
function nameOfQueue({ name, finding, limit }) {
  const cell = marked(link({ queue: name }, name), finding && linkedFinding(name, finding));
  if (limit) cell.append(make("div", {}, make("small", {}, heldBackBy(limit))));
  return cell;
}

const linkedFinding = (name, finding) =>
  finding === FAILS_FOR_GOOD ? link({ queue: lettersOf(name) }, finding) : finding;
const heldBackBy = (limit) => `held back by the limit: ${limit}`;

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
];

function showQueues(queues) {
  shownQueues = queues;
  const value = COLUMNS.find(([heading]) => heading === order.column)[1];
  const compare = (one, other) =>
    value(one) > value(other) ? 1 : value(one) < value(other) ? -1 : 0;
  // What needs attention stands first, whatever the order.
  queues.sort(
    (one, other) =>
      Boolean(other.finding) - Boolean(one.finding) ||
      (order.ascending ? 1 : -1) * compare(one, other) ||
      (one.name < other.name ? -1 : 1),
  );
  const rows = queues.map((queue) => [
    nameOfQueue(queue),
    ...COLUMNS.slice(1).map(([, read, format]) => format(read(queue))),
    smallBars(queue.name, "waiting"),
    smallBars(queue.name, "done"),
  ]);
  const headings = [...COLUMNS.map(([heading]) => heading), "Waiting, 1 h", "Done, 1 h"];
  fill($("#queues"), headings, rows, sortingHead);
  const more = queues.length >= QUEUES ? `the first ${QUEUES}: search for others` : "";
  $("#shown").value = queues.length === 0 ? "There is no such queue." : more;
}

function sortingHead(column, attributes) {
  if (!COLUMNS.some(([heading]) => heading === column)) return make("th", attributes, column);
  const isChosen = order.column === column;
  const sorts = isChosen && { "aria-sort": order.ascending ? "ascending" : "descending" };
  const sort = () => {
    order = { column, ascending: isChosen ? !order.ascending : column === "Queue" };
    showQueues(shownQueues);
  };
  return make("th", { ...attributes, ...sorts }, button(column, sort));
}

/** Names a shard that needs its whole CPU while the others idle, by the rule of `ringway top`. */
function saturationOf(shards, queues) {
  const busy = ({ rate }) => rate("busy_seconds_total");
  const shard = shards.find((it) => busy(it) >= 0.8);
  const others = shards.filter((it) => it !== shard);
  if (!shard || others.reduce((sum, it) => sum + busy(it), 0) >= 0.3 * others.length) return [];
  const ofShard = ({ rate }) => rate("messages_put_total") + rate("messages_delivered_total");
  const ofOne = ({ rate }) => rate("put_total") + rate("delivered_total");
  const least = Math.max(ofShard(shard) / 2, ...others.map((it) => ofShard(it) * 1.25));
  const name = queues.find((it) => ofOne(it) > least)?.name;
  const options = `--spread ${shards.length} --spread-order per-key`;
  const remedy = `use more queues, or ringway queue alter ${name} ${options}`;
  return name
    ? [`${name} saturates shard ${shard.name} while others idle: ${remedy}`]
    : [`Shard ${shard.name} is saturated while others idle: spread its busiest queues`];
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
