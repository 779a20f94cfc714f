// ---- The jobs of a queue, one job, the search for its id, and the limits of a queue ----

/** For each state of a job with a message: the states in which a browse can find that message. */
const PLACES = {
  scheduled: ["scheduled"],
  waiting: ["ready", "blocked"],
  running: ["leased"],
  cancelling: ["leased"],
  retrying: ["delayed"],
  dead: ["ready", "blocked"],
};

const FINISHED = ["done", "dead", "cancelled", "expired", "removed"];
/** Jobs of a page, and the queues in which an id is searched. */
const [JOBS, SEARCHED_QUEUES] = [50, 200];

/** The view of the job with an id, or of the instance if the queue is that of a workflow. */
const viewOfId = (queue, id) =>
  queue.endsWith(".flow") ? { workflow: queue.slice(0, -5), id } : { queue, id };

/** Looks for an id in all queues and workflows that the page lists. */
async function showSearch({ id }) {
  const address = location.hash;
  say("Searching …");
  const wanted = { search: $("#search").part.value.trim(), limit: SEARCHED_QUEUES };
  const overview = await attempt(() => askFor(["overview"], {}, wanted));
  if (!overview) return;
  const all = (overview.queues ?? []).map(({ name }) => name);
  const [names, found, failed] = [all.filter((name) => !name.endsWith(".dead")), [], []];
  await eachOf(names, async (name) => {
    if (location.hash !== address) return;
    const view = viewOfId(name, id);
    const request = view.queue
      ? askFor(["jobs", name], {}, { id })
      : askFor(["workflows", view.workflow, "instances", id]);
    await request.then(
      ({ state }) => found.push({ name, view, state }),
      // A spread queue has no ids, and answers 501.
      (error) => [404, 501].includes(error.status) || failed.push(`${name}: ${error.message}`),
    );
  });
  if (location.hash !== address) return;
  if (found.length === 1 && failed.length === 0) return location.replace(addressOf(found[0].view));
  const notes = [
    `Found in ${found.length} of ${counted(names.length, "queue")}.`,
    found.length === 0 && "Only queues that track jobs remember finished ones.",
    overview.next_cursor && "To search further queues, list them by their name first.",
    failed.length > 0 && `${counted(failed.length, "queue")} not searched, such as ${failed[0]}`,
  ];
  say(notes.filter(Boolean).join(" "));
  const items = found.map(({ name, view, state }) => make("li", {}, link(view, name), " ", state));
  $("#content").replaceChildren(make("ol", { class: "cards" }, ...items));
}

/** Lists the jobs of a queue. The field `jobs` of the view is their state, or "all". */
async function showJobs({ queue, jobs: state, tenant = "", task = "", cursor = "" }) {
  const wanted = { state: state === "all" ? "" : state, tenant, task, cursor, limit: JOBS };
  const page = await attempt(() => askFor(["job-list", queue], {}, wanted), leaveOnly(queue));
  if (!page) return;
  const view = { queue, jobs: state, tenant, task };
  const choose = (field) => (it) => (location.hash = addressOf({ ...view, [field]: it.trim() }));
  showActions(
    formOf("Tenant", "Show", choose("tenant"), tenant),
    formOf("Task", "Show", choose("task"), task),
    button("Refresh", showView),
    link({ queue }, "Its queue"),
  );
  const rows = page.jobs.map((job) => [
    marked(link({ queue, id: job.id }, job.id), job.state !== "done" && job.errors.at(-1)?.error),
    job.state,
    job.task ?? "–",
    job.tenant ?? "–",
    job.attempts,
    fromNow(job.ended_ms ?? job.put_ms),
  ]);
  if (page.next_cursor) rows.push([link({ ...view, cursor: page.next_cursor }, "Next jobs")]);
  const none = "There is no such job. Only a queue that tracks jobs knows finished ones.";
  $("#content").replaceChildren(
    tabs(view, "jobs", ["all", ...Object.keys(PLACES).slice(0, -1), ...FINISHED]),
    tableOf("jobs", ["Job", "State", "Task", "Tenant", "Attempts", "Put or ended"], rows, none),
  );
}

async function showJob({ queue, id }) {
  const request = (method, ...verb) => askFor(["jobs", queue, ...verb], { method }, { id });
  const job = await attempt(async () => {
    const found = await request();
    return { ...found, message: await messageOf(queue, found).catch(() => undefined) };
  }, leaveOnly(queue));
  if (!job) return;
  const { state, message, ended_ms: ended } = job;
  const act = (...what) => acting(() => request(...what), (it) => `The job is ${it.state}.`);
  const remove = acting(() => request("DELETE"), () => "The job was deleted.");
  const mayCancel = !ended && state !== "cancelling";
  showActions(
    (state === "dead" ? !job.replaced : job.other_letters > 0) && button("Retry", act("POST", "retry")),
    job.due_ms && button("Run now", act("POST", "retry")),
    mayCancel && askingButton("Cancel", "Cancel this job?", act("POST", "cancel")),
    ended && askingButton("Delete", "Forget it, with its result or dead letter?", remove),
    button("Refresh", showView),
    link({ queue }, "Its queue"),
  );
  const times = Object.entries({ Put: job.put_ms, Due: job.due_ms, Ended: ended });
  update(
    $("#figures"),
    tile("State", make("span", { class: state === "dead" ? "bad" : "" }, state)),
    tile("Attempts", job.attempts),
    ...times.filter(([, ms]) => ms).map(([name, ms]) => timeTile(name, ms)),
  );
  const [newest, ...earlier] = job.errors.toReversed().map(({ attempt, at_ms, error }) => {
    const when = make("small", {}, `attempt ${attempt} · ${moment(at_ms)}`);
    return make("li", {}, make("p", { class: "bad" }, error), when);
  });
  const dropped = job.dropped_result_bytes;
  const cards = [
    card("Result", dropped ? `${bytes(dropped)}, too long to be kept` : textOf(job, "result")),
    newest,
    card("Payload", message && payloadOf(message)),
    card("Progress", job.progress),
    card("Task", job.task),
    card("Owner", job.owner),
    card("Group", job.group),
    card("Replaced", job.replaced && "It was cancelled or put anew, and does not run again."),
    card("Other dead letters", job.other_letters && String(job.other_letters)),
    card("Tenant", job.tenant ?? message?.tenant),
    card("Traceback", message && tracebackOf(message)),
    ...earlier,
  ];
  $("#content").replaceChildren(make("ol", { id: "job", class: "cards" }, ...cards));
}

/** Returns a function that empties the view of a job or schedule which is gone. */
const leaveOnly = (queue) => () => {
  for (const part of ["#finding", "#figures", "#content"]) $(part).replaceChildren();
  showActions(link({ queue }, "Its queue"));
};

/** Looks for the message of a job. That of a running job is found only among the first leases. */
async function messageOf(queue, job) {
  // A dead job has no sequence while its letter waits for room.
  for (const state of (job.sequence_text && PLACES[job.state]) ?? []) {
    // A cursor is a sequence. For ready messages, the bits of its priority are inverted.
    const cursor = String(BigInt(job.sequence_text) ^ (state === "ready" ? 7n << 60n : 0n));
    const wanted = state === "leased" ? { state, max: 1024 } : { state, cursor, max: 1 };
    const page = await ofQueue(job.state === "dead" ? `${queue}.dead` : queue, "browse", wanted);
    const message = page.messages.find(({ id }) => id === job.id);
    if (message) return message;
  }
  return undefined;
}

/** The limits of a queue: the name of each field, and its label. */
const LIMITS = [
  ["rate", "Rate"],
  ["concurrency", "Concurrency"],
  ["tenant_rate", "Rate of a tenant"],
  ["tenant_concurrency", "Concurrency of a tenant"],
];

/** A line with the controls of a queue, which unfolds to a form for its limits. */
function limitsOf(queue, controls) {
  const set = LIMITS.filter(([name]) => controls[name]);
  const words = set.map(([name, label]) => `${label} ${controls[name]}`).join(" · ") || "No limits";
  const tracks = controls.track_ms ? ` · Tracks jobs for ${time(controls.track_ms / 1000)}` : "";
  const field = ([name, label]) => {
    const [value, placeholder] = [controls[name] ?? "", "none"];
    return make("label", {}, label, " ", make("input", { name, value, placeholder, size: 6 }));
  };
  const onsubmit = (event) => {
    event.preventDefault();
    const changed = [...event.target].filter((it) => it.name && it.value !== it.defaultValue);
    const change = Object.fromEntries(changed.map((it) => [it.name, it.value.trim() || "0"]));
    const options = { method: "POST", body: JSON.stringify(change) };
    void acting(() => askFor(["controls", queue], options))();
  };
  const form = make("form", { onsubmit }, ...LIMITS.map(field), make("button", {}, "Set limits"));
  return make("details", { id: "limits" }, make("summary", {}, words + tracks), form);
}
