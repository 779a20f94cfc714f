// ---- Work that fails: dead letters, workflows and pools ----

/** Workflows whose stuck instances are listed, and how many of each. */
const STUCK_WORKFLOWS = 10;
const STUCK_INSTANCES = 20;
/** Pages of reports of pools that are read. */
const REPORT_PAGES = 16;
/** Queues of dead letters whose first reason is shown. */
const REASONS = 10;

/** For each pool: how many of its jobs had failed at the last reading, and when that last grew. */
let failures = new Map();

/** Returns the number of dead letters. */
async function showDeadLetters(queues) {
  const dead = queues.filter(({ name, figures }) => holdsLetters(name) && figures.messages > 0);
  const known = new Map();
  for (const { name } of dead.slice(0, REASONS)) {
    const page = await ofQueue(name, "browse", { max: 1 }).catch(() => ({ messages: [] }));
    const headers = page.messages[0]?.headers ?? {};
    known.set(
      name,
      [headers["ringway-reason"], headers["ringway-error"]].filter(Boolean).join(": "),
    );
  }
  showTable(
    $("#dead"),
    ["Queue", "Messages", "Reason of the first"],
    dead.map(({ name, figures }) => [
      link({ queue: name }, name),
      number(figures.messages),
      known.get(name),
    ]),
  );
  return dead.reduce((all, { figures }) => all + figures.messages, 0);
}

/** Returns the number of stuck instances. */
async function showWorkflows(queues) {
  // A list that is cut off may lack the queues of workflows.
  const isThere = queues.length >= QUEUES || queues.some(({ name }) => name.endsWith(".flow"));
  const all = isThere ? JSON.parse(await ask("/v1/workflows").catch(() => "[]")) : [];
  showTable(
    $("#workflows"),
    ["Workflow", "Running", "Done", "Failed", "Stuck"],
    all.map(({ workflow, counts }) => [
      link({ workflow }, workflow),
      number(counts.running),
      number(counts.done),
      number(counts.failed),
      number(counts.stuck),
    ]),
  );
  const rows = [];
  const stuck = all.filter(({ counts }) => counts.stuck > 0);
  for (const [at, { workflow, counts, instances: first }] of stuck.entries()) {
    const wanted = { stuck: true, limit: STUCK_INSTANCES };
    const read = () => askFor(["workflows", workflow, "instances"], {}, wanted);
    const page = at < STUCK_WORKFLOWS ? await read().catch(() => null) : null;
    const instances = page?.instances ?? first;
    for (const { id, state, stuck } of instances) {
      rows.push([link({ workflow, id }, id), workflow, state, stuck]);
    }
    const more = counts.stuck - instances.length;
    if (more > 0) rows.push([link({ workflow, stuck: true }, `and ${more} more`), workflow]);
  }
  showTable($("#stuck"), ["Instance", "Workflow", "State", "Reason"], rows);
  return stuck.reduce((all, { counts }) => all + counts.stuck, 0);
}

/** The last report of each pool that the user may see. */
async function readPools() {
  const pools = new Map();
  let cursor = 0;
  for (let pages = 0; pages < REPORT_PAGES && cursor !== null; pages++) {
    // The queue does not exist before the first pool has reported.
    const page = await ofQueue("ringway-workers", "browse", { max: 1024, cursor }).catch(() => null);
    for (const { payload } of page?.messages ?? []) {
      try {
        const pool = JSON.parse(payload);
        const key = `${pool.queue} ${pool.host} ${pool.pid}`;
        // A large pool reports its workers in several parts.
        const numbered = pools.get(key)?.numbered ?? new Map();
        pool.workers.forEach((it, at) => it && numbered.set((pool.first ?? 0) + at, it));
        pools.set(key, { ...pool, numbered, workers: [...numbered.values()] });
      } catch {
        /* A pool can report any object. */
      }
    }
    cursor = page?.next_cursor ?? null;
  }
  return pools;
}

/** What is wrong with a pool, if there is anything. */
function findingOfPool({ workers }, sinceFailureMs) {
  const cannotStart = ({ state, restarts }) =>
    state === "pausing" || (state === "starting" && restarts > 0);
  if (workers.length > 0 && workers.every(cannotStart)) return "workers cannot start";
  return sinceFailureMs < FAILING_MS ? "jobs fail" : "";
}

/** The jobs of a worker that have succeeded. Earlier pools count all that it has answered. */
const doneBy = ({ done, jobs = 0, errors = 0 }) => Number(done ?? Math.max(0, jobs - errors));

/** Returns the number of pools that fail. */
async function showPools(now) {
  const pools = await readPools();
  const earlier = failures;
  failures = new Map();
  let failing = 0;
  const rows = [...pools].map(([key, pool]) => {
    const sum = (figure) => pool.workers.reduce((all, it) => all + Number(it[figure] ?? 0), 0);
    const [errors, then] = [sum("errors"), earlier.get(key)];
    const hasFailed = then ? errors > then.errors : errors > sum("jobs");
    const done = pool.workers.reduce((all, it) => all + doneBy(it), 0);
    const at = hasFailed ? now.at : (then?.at ?? -Infinity);
    failures.set(key, { errors, at });
    const finding = findingOfPool(pool, now.at - at);
    if (finding) failing++;
    return [
      marked(link({ queue: pool.queue }, pool.queue), finding),
      `${pool.host}, ${pool.pid}`,
      ...[pool.workers.length, done, errors, sum("restarts")].map(number),
    ];
  });
  showTable($("#pools"), ["Queue", "Process", "Workers", "Done", "Failed", "Restarts"], rows);
  showTable(
    $("#workers"),
    ["Queue", "Process", "State", "Job", "Done", "Failed", "Restarts", "Memory"],
    [...pools.values()].flatMap((pool) =>
      pool.workers.map((worker) => [
        String(pool.queue),
        `${pool.host}, ${worker.pid}`,
        String(worker.state),
        worker.job ? `${worker.job} for ${time(worker.busy_ms / 1000)}` : "–",
        number(doneBy(worker)),
        number(worker.errors),
        number(worker.restarts),
        bytes(worker.memory_bytes),
      ]),
    ),
  );
  return failing;
}
