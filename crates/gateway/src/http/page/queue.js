// ---- One queue ----

const dialog = $("#queue");

function openQueue(name) {
  $("#name").textContent = name;
  $("#outcome").textContent = "";
  $("#confirm").hidden = true;
  // The buttons still belong to the queue that was shown before.
  $("#actions").replaceChildren();
  if (!dialog.open) dialog.showModal();
  void showQueue();
}

/** Shows what can be done with the queue, and its first messages. */
async function showQueue() {
  const name = $("#name").textContent;
  const { puts_paused: puts, takes_paused: takes } =
    (await attempt(() => ask(`/v1/queues/${encodeURIComponent(name)}`).then(JSON.parse))) ?? {};
  if (name !== $("#name").textContent) return;
  const act = (text, action) => make("button", { type: "button", onclick: action }, text);
  const alter = (change) => () =>
    attempt(() => ofQueue(name, "alter", change), "Done.").then(showQueue);
  $("#actions").replaceChildren(
    act(puts ? "Resume puts" : "Pause puts", alter({ puts_paused: !puts })),
    act(takes ? "Resume takes" : "Pause takes", alter({ takes_paused: !takes })),
    act("Return dead letters", async () => {
      const done = await attempt(() => ofQueue(name, "redrive"));
      if (done) $("#outcome").textContent = `${done.moved} returned, ${done.refused} refused.`;
      await showMessages();
    }),
    act("Empty …", () => confirmPurge(name)),
  );
  await showMessages();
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
      $("#outcome").textContent = "This is not the name of the queue: nothing was done.";
      return;
    }
    form.hidden = true;
    const done = await attempt(() => ofQueue(name, "messages", {}, "DELETE"));
    if (done) $("#outcome").textContent = `${done.removed} messages dropped.`;
    await showMessages();
  };
}

async function showMessages() {
  const state = $("#standing").value;
  const page = await attempt(() => ofQueue($("#name").textContent, "browse", { state, max: 20 }));
  const moment = (ms) => new Date(ms).toLocaleString();
  const items = (page?.messages ?? []).map((message) => {
    const facts = [
      `No. ${message.sequence}`,
      `put ${moment(message.put_ms)}`,
      `${message.deliveries} deliveries`,
    ];
    if (message.due_ms) facts.push(`due ${moment(message.due_ms)}`);
    if (message.key_base64) facts.push(`key in base64: ${message.key_base64}`);
    else if (message.key) facts.push(`key ${message.key}`);
    const isTraceback = (name) => /^ringway-traceback(-\d+)?$/.test(name);
    const headers = Object.entries(message.headers ?? {})
      .filter(([name]) => !isTraceback(name))
      .map(([name, value]) =>
        Object.hasOwn(message.headers_base64 ?? {}, name)
          ? `${name} in base64: ${message.headers_base64[name]}`
          : `${name}: ${value}`,
      )
      .map((header) => `${asLine(header)}\n`)
      .join("");
    const traceback = tracebackOf(message);
    const payload =
      message.payload ??
      (message.payload_bytes
        ? `${bytes(message.payload_bytes)} long`
        : `base64: ${message.payload_base64}`);
    return make(
      "li",
      {},
      make("small", {}, facts.join(" · ")),
      make("pre", { tabindex: "0" }, headers && `${headers}\n`, payload),
      ...(traceback ? [make("pre", { tabindex: "0", class: "traceback" }, traceback)] : []),
    );
  });
  const more = page?.next_cursor ? [make("li", {}, "There are more.")] : [];
  $("#messages").replaceChildren(
    ...(items.length ? items : [make("li", {}, `No message is ${state}.`)]),
    ...more,
  );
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

/** Does something, and shows why it has failed if it has. */
async function attempt(action, success) {
  try {
    const done = await action();
    if (success) $("#outcome").textContent = success;
    return done;
  } catch (error) {
    $("#outcome").textContent = asLine(error.message);
    return undefined;
  }
}

// ---- The page ----

function tell(text, kind) {
  const state = $("#state");
  if (state.textContent !== asLine(text)) state.textContent = asLine(text);
  state.className = kind;
}

/** What is wrong with a server that is ready, if there is anything. */
function troubleOf(samples) {
  const has = (name, value) => samples.find((it) => it.name === name && it.value === value);
  if (has("disk_full", 1)) return "The disk is full: puts are refused.";
  if (has("scrape_complete", 0)) return "The queues do not answer: check the disk.";
  const failed = has("member_reachable", 0) ?? has("member_disk_ok", 0);
  return failed ? `${failed.labels.member} is down, or its disk is full or stalled.` : "";
}

let timer = 0;

/** Reads all figures, and again after a pause. */
async function run() {
  clearTimeout(timer);
  try {
    await refresh();
    $("#login").hidden = true;
    const ready = await ask("/readyz").then(
      () => "",
      (error) => error.message,
    );
    const trouble = ready || troubleOf(before?.samples ?? []);
    tell(trouble || "Healthy", trouble ? "bad" : "good");
  } catch (error) {
    const isUnknown = error.status === 401;
    if (isUnknown && $("#login").hidden) {
      $("#login").hidden = false;
      $("#login").token.focus();
    }
    tell(error.status ? error.message : "The server does not answer.", "bad");
  }
  clearTimeout(timer);
  if (!isHeld && !document.hidden) timer = setTimeout(run, EVERY_MS);
}

$("#login").addEventListener("submit", (event) => {
  event.preventDefault();
  storage.setItem("token", event.target.token.value.trim());
  event.target.token.value = "";
  void run();
});
$("#search").addEventListener("submit", (event) => event.preventDefault());
$("#search").addEventListener("input", () => void run());
$("#standing").addEventListener("change", () => void showMessages());
$("#close").addEventListener("click", () => dialog.close());
$("#hold").addEventListener("click", (event) => {
  isHeld = !isHeld;
  event.target.setAttribute("aria-pressed", isHeld);
  event.target.textContent = isHeld ? "Resume" : "Pause";
  if (!isHeld) void run();
});
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && !isHeld) void run();
});
void run();
