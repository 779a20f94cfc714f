// ---- The instances of a workflow, and one instance as a graph of its steps ----

/** Instances of a page. */
const INSTANCES = 50;
/** The pixels of a step in the graph, and those between two steps. */
const [STEP_WIDTH, STEP_HEIGHT, GAP_ACROSS, GAP_DOWN] = [148, 52, 14, 30];

async function showInstances({ workflow, after = "", stuck = "false", state = "all" }) {
  const wanted = { after, stuck, state: state === "all" ? "" : state, limit: INSTANCES };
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
  const view = { workflow, stuck, state };
  if (page.more && last) rows.push([link({ ...view, after: last }, "Next instances")]);
  $("#content").replaceChildren(
    tabs(view, "state", ["all", "running", "done", "failed", "cancelled"]),
    tableOf("instances", ["Instance", "State", "Started"], rows, "There is no such instance."),
  );
}

/** A field with a button. */
function formOf(label, verb, use, value = "") {
  const input = make("input", { value, autocomplete: "off", spellcheck: "false" });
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
  const cancel = (stop) => acting(() => askFor(path, { method: "DELETE" }, { stop }));
  $("#finding").textContent = asLine(instance.stuck ?? "");
  const seconds = ((instance.ended_ms ?? Date.now()) - instance.started_ms) / 1000;
  update(
    $("#figures"),
    tile("State", instance.state),
    tile("Duration", time(Math.max(0, seconds))),
    tile("Version", instance.version),
  );
  showActions(
    isOpen && askingButton("Cancel", "End this instance?", cancel(false)),
    isOpen && askingButton("Stop", "End it, and stop its running steps?", cancel(true)),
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

/**
 * Gives each step a row below those that it waits for. The edges that skip a row pass it in a lane
 * beside the steps. Each step's place has its lanes, by their rows.
 */
function layoutOf(steps) {
  const [rows, places] = [[], new Map()];
  for (const { name, after } of steps) {
    const row = Math.max(-1, ...after.map((earlier) => places.get(earlier).row)) + 1;
    places.set(name, { row, width: STEP_WIDTH, lanes: [] });
    (rows[row] ??= []).push(places.get(name));
  }
  for (const { name, after } of steps) {
    for (const { row: first, lanes } of after.map((earlier) => places.get(earlier))) {
      for (let row = first + 1; row < places.get(name).row; row++) {
        if (!lanes[row]) rows[row].push((lanes[row] = { width: 0 }));
      }
    }
  }
  const widthOf = (row) => row.reduce((all, { width }) => all + width + GAP_ACROSS, -GAP_ACROSS);
  const [width, down] = [Math.max(...rows.map(widthOf)), STEP_HEIGHT + GAP_DOWN];
  rows.forEach((row, at) => {
    let x = (width - widthOf(row)) / 2;
    for (const place of row) {
      Object.assign(place, { x, y: at * down });
      x += place.width + GAP_ACROSS;
    }
  });
  return { places, size: { width, height: rows.length * down - GAP_DOWN } };
}

/** An edge. It changes its column only between two rows. */
function edgeOf(from, to) {
  const middle = ({ x, width }) => x + width / 2;
  const stops = [from, ...from.lanes.slice(from.row + 1, to.row), to];
  const curves = stops.slice(1).map((next, at) => {
    const [x1, x2, between] = [middle(stops[at]), middle(next), next.y - GAP_DOWN / 2];
    return `V${next.y - GAP_DOWN}C${x1},${between} ${x2},${between} ${x2},${next.y}`;
  });
  return make("path", { d: `M${middle(from)},${from.y + STEP_HEIGHT}${curves.join("")}` });
}

/** Draws the steps and their edges. A click on a step leads to its card. */
function graphOf(steps, cards) {
  const { places, size } = layoutOf(steps);
  const edges = steps.flatMap(({ name, after }) =>
    after.map((earlier) => edgeOf(places.get(earlier), places.get(name))),
  );
  const boxes = steps.map(({ name, state, reason }, at) => {
    const kind = { class: reason ? "failed" : state, title: asLine(name) };
    const box = button(name, () => cards[at].focus(), kind);
    box.append(make("small", {}, state));
    const { x, y } = places.get(name);
    return sized(box, { left: x, top: y, width: STEP_WIDTH, height: STEP_HEIGHT });
  });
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
