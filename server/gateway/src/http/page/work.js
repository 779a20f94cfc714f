// ---- Workflows and pools ----

/** The stuck instances that are listed of each workflow. */
const STUCK_INSTANCES = 5;

/** The last row of a table that shows only the first of its kind. */
const further = (count, shown, how = "search for their names") =>
  count > shown ? [[`${number(count - shown)} more: ${how}.`]] : [];

async function showWorkflows({ count, first }) {
  const all = first.map((name) => ({ workflow: name.slice(0, -5) }));
  await eachOf(all, async (it) => {
    const wanted = { stuck: true, limit: STUCK_INSTANCES };
    const page = askFor(["workflows", it.workflow, "instances"], {}, wanted);
    Object.assign(it, await page.catch(() => ({})));
  });
  const read = all.filter(({ counts }) => counts);
  const rows = read.map(({ workflow, counts: { running, done, failed, stuck } }) => [
    link({ workflow }, workflow),
    ...[running, done, failed, stuck].map(number),
  ]);
  const headings = ["Workflow", "Running", "Done", "Failed", "Stuck"];
  showTable($("#workflows"), headings, [...rows, ...further(count, first.length)]);
  const stuck = read.flatMap(({ workflow, instances, more }) => [
    ...instances.map((it) => [link({ workflow, id: it.id }, it.id), workflow, it.state, it.stuck]),
    ...(more ? [[link({ workflow, stuck: true }, "Further ones"), workflow]] : []),
  ]);
  showTable($("#stuck"), ["Instance", "Workflow", "State", "Reason"], stuck);
}

/** The jobs of a worker that have succeeded. Earlier pools count all that it has answered. */
const doneBy = ({ done, jobs, errors }) => done ?? Math.max(0, jobs - errors);

function showPools({ count, first, worker_count, workers }) {
  const how = "see `ringway work ls`";
  const pools = first.map(({ queue, process, figures: it }) => [
    link({ queue }, queue),
    process,
    `${it.workers_running} of ${it.workers}`,
    ...[it.jobs_total, it.errors_total, it.restarts_total].map(number),
  ]);
  showTable(
    $("#pools"),
    ["Queue", "Process", "Running", "Done", "Failed", "Restarts"],
    [...pools, ...further(count, first.length, how)],
  );
  const rows = workers.map(({ queue, process, figures: it }) => [
    queue,
    process,
    it.state,
    it.job ? `${it.job} for ${time(it.busy_ms / 1000)}` : "–",
    ...[doneBy(it), it.errors, it.restarts].map(number),
    bytes(it.memory_bytes),
  ]);
  showTable(
    $("#workers"),
    ["Queue", "Process", "State", "Job", "Done", "Failed", "Restarts", "Memory"],
    [...rows, ...further(worker_count, workers.length, how)],
  );
}
