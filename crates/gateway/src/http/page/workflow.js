// ---- The instances of a workflow, and one instance as a graph of its steps ----

/** Instances of a page. */
const INSTANCES = 50;
/** The pixels of a step in the graph, and those between two steps. */
const [STEP_WIDTH, STEP_HEIGHT, GAP_ACROSS, GAP_DOWN] = [148, 52, 14, 30];

async function showInstances({ workflow, after = "", stuck = "false" }) {
  const wanted = { after, stuck, limit: INSTANCES };
  const page = await attempt(() => askFor(["workflows", workflow, "instances"], {}, wanted));
  if (!page) return;
  const counts = Object.entries(page.counts).map(([state, count]) => tile(state, number(count)));
  update($("#figures"), ...counts);
  const find = (id) => id && (location.hash = addressOf({ workflow, id }));
  $("#actions").replaceChildren(
    formOf("Id", "Find", find),
    stuck === "true" ? link({ workflow }, "All") : link({ workflow, stuck: true }, "Only stuck"),
  );
  const rows = page.instances.map(({ id, state, started_ms, stuck }) => [
    marked(link({ workflow, id }, id), stuck),
    state,
    moment(started_ms),
  ]);
  const last = page.instances.at(-1)?.id;
  if (page.more && last) rows.push([link({ workflow, stuck, after: last }, "Next instances")]);
  const table = make("table");
  fill(table, ["Instance", "State", "Started"], rows);
  $("#content").replaceChildren(make("div", { class: "wide" }, table));
}

/** A field with a button. */
function formOf(label, verb, use) {
  const input = make("input", { autocomplete: "off", spellcheck: "false" });
  const onsubmit = (event) => {
    event.preventDefault();
    use(input.value);
  };
  const field = make("label", {}, label, " ", input);
  return make("form", { onsubmit }, field, make("button", {}, verb));
}

async function showInstance({ workflow, id }) {
  const path = ["workflows", workflow, "instances", id];
  const both = await attempt(() => Promise.all([askFor(path), askFor(["workflows", workflow])]));
  if (!both) return;
  const [instance, definition] = both;
  // The server tells only the graph of the current version.
  const graph = instance.version === definition.version ? definition.steps : [];
  const nodes = new Map(graph.map((node) => [node.name, node]));
  const steps = instance.steps.map((step) => ({ ...nodes.get(step.name), ...step }));
  if (instance.state === "cancelled") {
    // The steps keep the states that they had when the instance ended.
    const ended = { waiting: "not started", running: "cancelled" };
    for (const step of steps.filter(({ state }) => ended[state])) {
      Object.assign(step, { state: ended[step.state], since_ms: 0 });
    }
  }
  const isOpen = ["running", "failed"].includes(instance.state);
  const post = (more, body) => acting(() => askFor([...path, ...more], { method: "POST", body }));
  const cancel = acting(() => askFor(path, { method: "DELETE" }));
  $("#finding").textContent = asLine(instance.stuck ?? "");
  const seconds = ((instance.ended_ms ?? Date.now()) - instance.started_ms) / 1000;
  update(
    $("#figures"),
    tile("State", instance.state),
    tile("Duration", time(Math.max(0, seconds))),
    tile("Version", instance.version),
  );
  showActions(
    isOpen && askingButton("Cancel", "End this instance?", cancel),
    button("Refresh", showView),
    link({ workflow }, "All instances"),
  );
  const cards = steps.map((step) => stepOf(step, isOpen && post));
  const ends = ["Input", "Result"].map((it) => card(it, textOf(instance, it.toLowerCase())));
  $("#content").replaceChildren(
    graph.length ? graphOf(steps, cards) : make("p", {}, "An earlier version has no graph."),
    make("ol", { id: "steps", class: "cards" }, ...ends, ...cards),
  );
}

/** Draws each step below those that it waits for. A click on it leads to its card. */
function graphOf(steps, cards) {
  const [rows, places] = [[], new Map()];
  for (const { name, after } of steps) {
    const row = Math.max(-1, ...after.map((earlier) => places.get(earlier).row)) + 1;
    places.set(name, { row, column: (rows[row] ??= []).push(name) - 1 });
  }
  const [across, down] = [STEP_WIDTH + GAP_ACROSS, STEP_HEIGHT + GAP_DOWN];
  const columns = Math.max(...rows.map((row) => row.length));
  for (const place of places.values()) {
    place.x = (place.column + (columns - rows[place.row].length) / 2) * across;
    place.y = place.row * down;
  }
  const edge = (from, to) => {
    const [x1, y1, x2] = [from.x + STEP_WIDTH / 2, from.y + STEP_HEIGHT, to.x + STEP_WIDTH / 2];
    // An edge that skips rows bends aside, so that the steps in between do not hide it.
    const bend = to.row - from.row > 1 && x1 === x2 ? across * 0.75 : 0;
    const controls = `${x1 + bend},${y1 + GAP_DOWN / 2} ${x2 + bend},${to.y - GAP_DOWN / 2}`;
    return make("path", { d: `M${x1},${y1}C${controls} ${x2},${to.y}` });
  };
  const edges = steps.flatMap(({ name, after }) =>
    after.map((earlier) => edge(places.get(earlier), places.get(name))),
  );
  const boxes = steps.map(({ name, state, reason }, at) => {
    const kind = { class: reason ? "failed" : state, title: asLine(name) };
    const box = button(name, () => cards[at].focus(), kind);
    box.append(make("small", {}, state));
    const { x, y } = places.get(name);
    return sized(box, { left: x, top: y, width: STEP_WIDTH, height: STEP_HEIGHT });
  });
  const size = { width: columns * across - GAP_ACROSS, height: rows.length * down - GAP_DOWN };
  const drawing = make("div", {}, make("svg", { "aria-hidden": "true" }, ...edges), ...boxes);
  return make("div", { id: "graph", class: "wide" }, sized(drawing, size));
}

/** Sets lengths in pixels. The policy of the page forbids `style` attributes. */
function sized(element, lengths) {
  for (const [name, pixels] of Object.entries(lengths)) element.style[name] = `${pixels}px`;
  return element;
}

/** The card of a step. `post` makes its actions, and is false after the end of the instance. */
function stepOf(step, post) {
  const { name, state, queue, attempts, items, reason, signal = !queue } = step;
  const facts = [step.since_ms ? `${state} since ${moment(step.since_ms)}` : state];
  if (queue && attempts > 0) facts.push(counted(attempts, "attempt"));
  if (items) facts.push(`${items[1]} of ${items[0]} items`);
  const mayRetry = state === "failed" || (state === "running" && Boolean(reason));
  const send = (result) => post(["signal", name], result)();
  return make(
    "li",
    { tabindex: "-1" },
    make("h3", {}, name),
    reason && make("p", { class: "bad" }, reason),
    make(
      "footer",
      {},
      make("small", {}, facts.join(" · ")),
      queue && link({ queue }, queue),
      post && mayRetry && button("Retry", post(["retry", name])),
    ),
    post && signal && state === "running" && formOf("Result", "Signal", send),
    folded("Result", textOf(step, "result")),
  );
}
