// ---- What needs attention, the summary, the queues, the shards and the members ----

/** What the list of queues asks of the server. */
const listing = { sort: "ready", cursor: "" };
let shownQueues = [];

/** The view in which an entry or the state of a queue can be examined. */
function viewOfCause(cause, queue) {
  if (cause === "dead_letters") return { queue, failed: "all" };
  if (cause === "jobs_fail") return { queue, jobs: "retrying" };
  return cause === "workflow_stuck" ? { workflow: queue.slice(0, -5), stuck: true } : { queue };
}

/** Lets a command go to the server of this page. Users' texts in it are quoted. */
function forThisServer(command) {
  if (!command || /^http:..(localhost|127.0.0.1):7311$/.test(location.origin)) return command;
  const isSecure = location.protocol === "https:";
  const address = `${location.hostname}:${location.port || (isSecure ? 443 : 80)}`;
  const flag = ` --address '${isSecure ? "ringways://" : ""}${address}'`;
  const dashes = command.split("'")[0].indexOf(" -- ");
  return dashes < 0 ? command + flag : command.slice(0, dashes) + flag + command.slice(dashes);
}

function showAttention({ entries, left_out: more, causes }) {
  const items = entries.map(({ subject, queue, cause, severity, since_ms, text, ...help }) => {
    // A time that changed with each reading would undo the selection of a command.
    const since = since_ms ? ` since ${moment(since_ms - (since_ms % 10_000))}` : "";
    const command = forThisServer(help.command);
    return make(
      "li",
      { class: severity },
      make("h3", {}, queue ? link(viewOfCause(cause, queue), subject) : subject),
      make("small", {}, severity + since),
      make("p", {}, text),
      make("p", {}, help.remedy, command ? ": " : ".", make("code", {}, command)),
    );
  });
  const all = Object.entries(causes).map(([cause, count]) => `${number(count)} ${cause}`);
  if (more > 0) items.push(make("li", {}, `${number(more)} more. In all: ${all.join(", ")}.`));
  $("#attention").hidden = items.length === 0;
  update($("#attention ol"), ...items);
}

function showSummary(shards, hasRates) {
  if (shards.length === 0) return update($("#summary"));
  const sum = (name) => shards.reduce((all, { figures }) => all + figures[name], 0);
  const rate = (name) => shards.reduce((all, shard) => all + shard.rate(name), 0);
  const [put, delivered] = [rate("puts"), rate("takes")];
  const slow = Math.max(...shards.map(slowest));
  if (hasRates) remember({ put, delivered, slow });
  return update(
    $("#summary"),
    tile("Put", `${number(put)}/s`, ...chart("put")),
    tile("Delivered", `${number(delivered)}/s`, ...chart("delivered")),
    tile("p99 of requests", milliseconds(slow || null), ...chart("slow", milliseconds)),
    tile("Refused", `${number(rate("refused"))}/s`),
    tile("Connections", link({ tool: "connections" }, number(sum("connections")))),
    tile("Memory", bytes(shards[0].figures.memory_bytes)),
    tile("Running for", time(shards[0].figures.uptime_ms / 1000)),
  );
}

/** The p99 of a shard in milliseconds. It is old if there were no requests since. */
const slowest = ({ figures, rate }) => (rate("requests") > 0 ? figures.request_p99_ns / 1e6 : 0);

/** The name of a queue with its state, and with the limit that holds back its jobs. */
function nameOfQueue(queue) {
  const cell = marked(link({ queue: queue.name }, queue.name), stateOf(queue));
  if (queue.limit) cell.append(make("div", {}, make("small", {}, heldBackBy(queue.limit))));
  return cell;
}

const stateOf = ({ name, cause, state }) => Boolean(cause) && link(viewOfCause(cause, name), state);
const heldBackBy = (limit) =>
  `held back by the limit: ${LIMITS.find(([option]) => option === limit)?.[1].toLowerCase()}`;

/** The columns of the queues: heading, the server's name of its order, cell. */
const COLUMNS = [
  ["Queue", "name", nameOfQueue],
  ["Waiting", "ready", ({ figures }) => number(figures.ready)],
  ["Leased", "leased", ({ figures }) => number(figures.leased)],
  ["Later", "later", ({ figures }) => number(figures.delayed + figures.scheduled + figures.blocked)],
  ["Oldest", "oldest", ({ figures }) => time(figures.oldest_age_ms / 1000)],
  ["Put/s", "puts", ({ rate }) => number(rate("puts"))],
  ["Done/s", "acks", ({ rate }) => number(rate("acks"))],
  ["Size", "bytes", ({ figures }) => bytes(figures.held_bytes)],
  ["Waiting, 1 h", "", ({ name }) => smallBars(name, "waiting")],
  ["Done, 1 h", "", ({ name }) => smallBars(name, "done")],
];

function showQueues(queues) {
  shownQueues = queues;
  const rows = queues.map((queue) => COLUMNS.map(([, , cell]) => cell(queue)));
  fill($("#queues"), COLUMNS.map(([heading]) => heading), rows, sortingHead);
}

/** Sums up the queues that are not listed, and leads to them. */
function showRest({ queues, rest, next_cursor: next }) {
  const figures = () => `${number(rest.ready)} waiting, ${number(rest.leased)} leased`;
  const sum = rest?.queues > 0 ? `${counted(rest.queues, "other queue")}: ${figures()}` : "";
  $("#shown").value = queues?.length === 0 && !sum ? "There is no such queue." : sum;
  const turn = (text, cursor) => button(text, () => list({ cursor }), { "data-cursor": cursor });
  const turns = [listing.cursor && turn("First queues", ""), next && turn("Next queues", next)];
  update($("#pages"), ...turns.filter(Boolean));
}

function list(change) {
  Object.assign(listing, { cursor: "" }, change);
  void run();
}

function sortingHead(column, attributes) {
  const [, sort] = COLUMNS.find(([heading]) => heading === column);
  if (!sort) return make("th", attributes, column);
  const way = listing.sort === sort && { "aria-sort": sort === "name" ? "ascending" : "descending" };
  return make("th", { ...attributes, ...way }, button(column, () => list({ sort })));
}

function showShards(shards) {
  const percent = (ns) => `${Math.round(ns / 1e7)} %`;
  const bar = (ns) => make("meter", { value: (ns / 1e9).toFixed(2), high: 0.8, optimum: 0 });
  showTable(
    $("#shards"),
    ["Shard", "Busy", "CPU taken by others", "Requests/s", "Put/s", "Queues", "Connections", "p99"],
    shards.map(({ name, figures, rate }) => [
      name,
      make("span", {}, bar(rate("busy_ns")), " ", percent(rate("busy_ns"))),
      percent(rate("kept_off_ns")),
      ...[rate("requests"), rate("puts"), figures.queues, figures.connections].map(number),
      milliseconds(slowest({ figures, rate }) || null),
    ]),
  );
}

function showMembers(members, spare) {
  const hosts = spare === 1 ? "1 more host" : `${spare > 0 ? spare : "No"} more hosts`;
  $("#spare-hosts").textContent = `${hosts} may fail.`;
  const judged = (text, isWell) => make("span", { class: isWell ? "" : "bad" }, text);
  showTable(
    $("#members"),
    ["Host", "Role", "Version", "Disk", "Stored", "Free", "Partitions", "Lag"],
    members.map((it) => [
      it.address,
      judged(it.role, it.role !== "down"),
      it.version,
      judged(it.disk, it.disk === "ok"),
      ...[it.disk_bytes, it.disk_free_bytes].map(bytes),
      ...[it.partitions, it.lag].map(number),
    ]),
  );
}
