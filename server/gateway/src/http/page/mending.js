// ---- Failed jobs, connections and definitions ----

/** Connections of a page. */
const CONNECTIONS = 50;

/** A table for the dialog, or a sentence if it has no rows. */
function tableOf(id, headings, rows, none) {
  const table = make("table", { id });
  fill(table, headings, rows);
  return rows.length ? make("div", { class: "wide" }, table) : make("p", {}, none);
}

/** Lists the groups of a queue's dead letters. The field `failed` is a group, or "all". */
async function showFailures({ queue, failed }) {
  const group = failed === "all" ? "" : failed;
  const all = await attempt(() => askFor(["failures"], {}, { queue, group }), leaveOnly(queue));
  if (!all) return;
  const mending = (verb, done, choose) =>
    acting(
      () => post(["failures", verb], { queue }, JSON.stringify(choose())),
      ({ count }) => `${counted(count, "job")} ${done}.`,
    );
  const buttons = (label, which, choose) => [
    askingButton(`Retry${label}`, `Run ${which} again?`, mending("retry", "retried", choose)),
    askingButton(`Delete${label}`, `Drop ${which} for good?`, mending("delete", "deleted", choose)),
  ];
  const checked = () => [...dialog.querySelectorAll(":checked")].map(({ value }) => value);
  const hasOwn = shownQueues.some(({ name }) => name === `${queue}.dead`);
  showActions(
    ...(group ? buttons(" selected", "them", () => ({ sequences: checked() })) : []),
    button("Refresh", showView),
    group && link({ queue, failed: "all" }, "All groups"),
    link({ queue }, "Its queue"),
    hasOwn && link({ queue: `${queue}.dead` }, "Payloads and tracebacks"),
  );
  const cards = all.groups.map(({ id, task, kind, count, last_ms, last_error }) =>
    make(
      "li",
      {},
      make("h3", {}, [task, kind].filter(Boolean).join(": ")),
      make("p", { class: "bad" }, last_error),
      make(
        "footer",
        {},
        link({ queue, failed: id }, counted(count, "job")),
        make("small", {}, `the last ${fromNow(last_ms)}`),
        ...buttons("", counted(count, "job"), () => ({ group: id })),
      ),
    ),
  );
  const more = all.total - all.groups.reduce((sum, { count }) => sum + count, 0);
  if (more > 0 && !group) cards.push(make("li", {}, `${number(more)} more are in small groups.`));
  if (cards.length === 0) cards.push(make("li", {}, "There are no such failed jobs."));
  const rows = all.letters.map(({ sequence, job, died_ms, error }) => [
    make("label", {}, make("input", { type: "checkbox", value: sequence }), ` No. ${sequence}`),
    job ? link(viewOfId(queue.replace(/\.dead$/, ""), job), job) : "–",
    error,
    fromNow(died_ms),
  ]);
  $("#content").replaceChildren(
    make("ol", { id: "failures", class: "cards" }, ...cards),
    tableOf("letters", ["Message", "Job", "Reason", "Failed"], rows, ""),
  );
}

async function showConnections({ queue = "", search = "", skip = 0 }) {
  const wanted = { queue, search, skip, limit: CONNECTIONS };
  const all = await attempt(() => askFor(["connections"], {}, wanted));
  if (!all) return;
  const view = { tool: "connections", queue, search };
  const find = (search) => (location.hash = addressOf({ ...view, search: search.trim() }));
  showActions(formOf("Address, user or client", "Find", find, search), button("Refresh", showView));
  const cards = all.connections.map(({ address, user, client, protocol, tls, shard, consumers }) => {
    const close = acting(() => post(["connections", "close"], { address }), () => "It is closed.");
    const facts = [user && `user ${user}`, client, protocol, tls && "TLS", `shard ${shard}`];
    const consumer = ({ queue, group, held }) =>
      make("p", {}, link({ queue, group }, queue), ` (${group}): holds ${counted(held, "message")}`);
    return make(
      "li",
      {},
      make("h3", {}, address),
      ...consumers.map(consumer),
      make(
        "footer",
        {},
        make("small", {}, facts.filter(Boolean).join(" · ")),
        askingButton("Disconnect", "Close this connection?", close),
      ),
    );
  });
  const next = Number(skip) + CONNECTIONS;
  if (next < all.total) cards.push(make("li", {}, link({ ...view, skip: next }, "Next ones")));
  const orphans = all.held_by_none ? [tile("Leased to none of them", all.held_by_none)] : [];
  update($("#figures"), tile("Connections", number(all.total)), ...orphans);
  $("#content").replaceChildren(make("ol", { id: "connections", class: "cards" }, ...cards));
}

function showDefinitions() {
  const text = make("textarea", { rows: 12, spellcheck: "false", "aria-label": "Definitions" });
  const changes = make("div", { id: "changes" });
  const edit = (value) => {
    text.value = value;
    changes.replaceChildren();
  };
  text.addEventListener("input", () => changes.replaceChildren());
  const save = async (prefix) => {
    const file = await attempt(() => ask(`/v1/definitions?${new URLSearchParams({ prefix })}`));
    if (file === undefined) return;
    edit(file);
    const href = URL.createObjectURL(new Blob([file]));
    changes.append(make("a", { href, download: "queues.toml" }, "Save as queues.toml"));
  };
  const preview = async () => {
    const file = text.value;
    const plan = await attempt(() => post(["definitions", "preview"], null, file));
    if (!plan) return;
    say(plan.changes.length ? "" : "The server already has these definitions.");
    const apply = acting(
      () => post(["definitions", "apply"], null, file),
      (done) => `${counted(done.changes.length, "change")} made.`,
    );
    const lines = plan.changes.map((change) => make("li", {}, change));
    changes.replaceChildren(make("ul", {}, ...lines));
    if (lines.length) changes.append(askingButton("Apply", "Make these changes?", apply));
  };
  const onchange = async ({ target }) => edit(await target.files[0].text());
  const chooser = make("input", { type: "file", onchange, "aria-label": "A file to apply" });
  showActions(formOf("Names begin with", "Export", save), chooser);
  $("#content").replaceChildren(text, make("p", {}, button("Preview changes", preview)), changes);
}
