// ---- One queue and its messages ----

/** Messages of a page. */
const MESSAGES = 20;
/** Requests for one page. Each one examines a limited number, in one part of a spread queue. */
const BROWSES = 50;

/** Shows what can be done with a queue, and a page of its messages. */
async function showQueue(view) {
  const name = view.queue;
  showQueueFigures(name);
  const queue = await attempt(() => askFor(["queues", name]));
  if (!queue) return;
  const { puts_paused: puts, takes_paused: takes } = queue;
  const alter = (change) => acting(() => ofQueue(name, "alter", change));
  const redrive = acting(
    () => ofQueue(name, "redrive"),
    ({ moved }) => `${moved} returned.`,
  );
  const hasDead = shownQueues.some((it) => it.name === name && it.cause === "dead_letters");
  const hasJobs = !/\.(dead|flow)$/.test(name) && queue.parts < 2;
  showActions(
    button(puts ? "Resume puts" : "Pause puts", alter({ puts_paused: !puts })),
    button(takes ? "Resume takes" : "Pause takes", alter({ takes_paused: !takes })),
    askingButton("Return dead letters", "Run all dead letters again?", redrive),
    button("Empty …", () => confirmPurge(name)),
    button("Refresh", showView),
    hasJobs && link({ queue: name, jobs: "all" }, "Its jobs"),
    link({ queue: name, failed: "all" }, "Its failed jobs"),
    link({ tool: "connections", queue: name }, "Its consumers"),
    hasDead && link({ queue: `${name}.dead` }, "Its dead letters"),
  );
  const groups = queue.groups.map(({ group }) => group);
  const wanted = { queue: name, state: view.state ?? "ready", group: view.group ?? groups[0] };
  const states = ["ready", "leased", "delayed", "scheduled", "blocked"];
  const choices = [tabs(wanted, "state", states)];
  if (groups.length > 1) choices.push(tabs(wanted, "group", groups));
  if (hasJobs) {
    const controls = await attempt(() => askFor(["controls", name]));
    if (!controls) return;
    const find = (id) => id && (location.hash = addressOf({ queue: name, id }));
    choices.unshift(limitsOf(name, controls), formOf("Id of a job", "Find", find));
  }
  const base = name.replace(/\.dead$/, "");
  const ofBase = await attempt(() => askFor(["controls", base]).catch(() => ({})));
  if (!ofBase) return;
  const target = ofBase.dead_letters;
  const moved = target && make("p", {}, "Dead letters go to ", link({ queue: target }, target));
  if (moved) choices.unshift(moved);
  choices.unshift(definitionOf(name), testMessageFor(name));
  // A user who only watches still sees the rest.
  const refusal = (error) => make("p", {}, `Messages are not shown: ${error.message}`);
  const messages = await attempt(() => messagesOf(wanted, view.cursor).catch(refusal));
  if (messages) $("#content").replaceChildren(...choices, messages);
}

/** The options and bindings of a queue, which are read when they are unfolded. */
function definitionOf(queue) {
  const text = make("pre", { tabindex: "0" });
  const ontoggle = async () => {
    const it = await attempt(() => askFor(["definition"], {}, { queue }));
    const options = Object.entries(it?.options ?? {}).filter(([, value]) => value);
    const bindings = (it?.bindings ?? []).map((pattern) => ["bound to", pattern]);
    text.textContent = [...bindings, ...options].map((it) => asLine(it.join(": "))).join("\n");
  };
  const title = make("summary", {}, "Options and bindings");
  return make("details", { id: "definition", ontoggle }, title, text);
}

function testMessageFor(queue) {
  const put = (payload) => post(["queues", queue, "messages"], null, new Blob([payload]));
  const told = (it) => `It was put as No. ${it.first_sequence_text}.`;
  const form = formOf("Payload", "Put", (payload) => acting(() => put(payload), told)());
  return make("details", { id: "test" }, make("summary", {}, "Put a test message"), form);
}

/** Links to the views that differ from this one in one field. */
function tabs(view, field, values) {
  const tab = (value) => {
    const href = addressOf({ ...view, [field]: value });
    return make("a", { href, "aria-current": value === view[field] }, value);
  };
  return make("nav", { "aria-label": field }, ...values.map(tab));
}

function showQueueFigures(name) {
  const queue = shownQueues.find((queue) => queue.name === name);
  update($("#finding"), make("span", {}, queue && stateOf(queue)));
  if (!queue) return update($("#figures"));
  const { figures, rate, limit } = queue;
  const held = limit && make("small", {}, heldBackBy(limit));
  const behind = `and ${number(figures.blocked)} behind their keys`;
  const blocked = figures.blocked > 0 && make("small", {}, behind);
  return update(
    $("#figures"),
    tile("Waiting", number(figures.ready), held, blocked, ...bars(name, "waiting")),
    tile("Put", `${number(rate("puts"))}/s`, ...bars(name, "put")),
    tile("Done", `${number(rate("acks"))}/s`, ...bars(name, "done")),
  );
}

/** Asks for the name of the queue before its messages are dropped. */
function confirmPurge(name) {
  const form = $("#confirm");
  form.hidden = false;
  $("span", form).textContent = `All ready messages are lost. Write ${name} to drop them:`;
  const input = $("input", form);
  input.value = "";
  input.focus();
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (input.value.trim() !== name) {
      say("This is not the name of the queue: nothing was done.");
      return;
    }
    form.hidden = true;
    const purge = () => askFor(["queues", name, "messages"], { method: "DELETE" });
    await acting(purge, ({ removed }) => `${counted(removed, "message")} dropped.`)();
  };
}

/** Reads a page of messages, and returns it as a list. */
async function messagesOf(view, cursor = "0") {
  const [{ queue, state, group }, items] = [view, []];
  for (let asked = 0; asked < BROWSES && cursor && items.length < MESSAGES; asked++) {
    const page = await ofQueue(queue, "browse", { state, group, cursor, max: MESSAGES });
    items.push(...page.messages.map((message) => itemOf(queue, message)));
    cursor = page.next_cursor;
  }
  if (cursor) items.push(make("li", {}, link({ ...view, cursor }, "Next messages")));
  if (items.length === 0) items.push(make("li", {}, `No message is ${state}.`));
  return make("ol", { id: "messages", class: "cards" }, ...items);
}

/** A message: first its error and its payload, and the rest on demand. */
function itemOf(queue, message) {
  const { headers = {}, headers_base64: encoded = {} } = message;
  const facts = [`No. ${message.sequence}`, `put ${moment(message.put_ms)}`];
  const deliveries = Number(headers["ringway-deliveries"] ?? message.deliveries);
  if (deliveries > 0) facts.push(counted(deliveries, "delivery", "deliveries"));
  if (message.due_ms) facts.push(`due ${moment(message.due_ms)}`);
  if (message.tenant) facts.push(`tenant ${message.tenant}`);
  if (message.key_base64) facts.push(`key in base64: ${message.key_base64}`);
  else if (message.key) facts.push(`key ${message.key}`);
  const lines = Object.entries(headers)
    .filter(([name]) => !/^ringway-traceback(-\d+)?$/.test(name))
    .map(([name, value]) =>
      Object.hasOwn(encoded, name) ? `${name} in base64: ${encoded[name]}` : `${name}: ${value}`,
    );
  const error = headers["ringway-error"] ?? headers["ringway-reason"];
  const job = message.id && link(viewOfId(queue.replace(/\.dead$/, ""), message.id), message.id);
  return make(
    "li",
    {},
    error && make("p", { class: "bad" }, error),
    make("pre", { tabindex: "0" }, payloadOf(message)),
    make("footer", {}, job, make("small", {}, facts.join(" · ")), ...actionsOn(queue, message)),
    folded("Traceback", tracebackOf(message), { class: "traceback" }),
    folded(counted(lines.length, "header"), lines.map(asLine).join("\n")),
  );
}

const payloadOf = (message) => textOf(message, "payload") ?? `${bytes(message.payload_bytes)} long`;

/** The field of a document that is either text or base64. */
const textOf = (it, field) =>
  it[`${field}_base64`] ? `base64: ${it[`${field}_base64`]}` : it[field];

const folded = (title, text, more) =>
  text &&
  make("details", {}, make("summary", {}, title), make("pre", { tabindex: "0", ...more }, text));

/** The buttons of a message. A leased one belongs to its consumer. */
function actionsOn(queue, { sequence, state }) {
  if (state === "leased") return [];
  const remove = acting(
    () => ofQueue(queue, "remove", { sequence }),
    () => `No. ${sequence} was removed.`,
  );
  const replay = acting(
    () => ofQueue(queue, "replay", { sequence }),
    () => `No. ${sequence} is back in its queue.`,
  );
  return [
    queue.endsWith(".dead") && state === "ready" && button("Retry", replay),
    askingButton(state === "scheduled" ? "Cancel" : "Delete", "Remove it for all groups?", remove),
  ];
}

/** Joins the pieces of a dead letter's traceback. A character may be split between two. */
function tracebackOf({ headers = {}, headers_base64: encoded = {} }) {
  const all = [];
  for (let piece = 1, name = "ringway-traceback"; name in headers; ) {
    const exact = name in encoded && Array.from(atob(encoded[name]), (it) => it.charCodeAt(0));
    all.push(...(exact || new TextEncoder().encode(headers[name])));
    name = `ringway-traceback-${++piece}`;
  }
  return new TextDecoder().decode(Uint8Array.from(all));
}
