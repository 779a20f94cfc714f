// ---- The page: it reads the figures regularly, gives its verdict, and opens views ----

/** The pause between two readings, and while the page is not visible. */
const [EVERY_MS, HIDDEN_EVERY_MS] = [2000, 60_000];

const dialog = $("dialog");
/** The last reading of the figures. */
let before = null;
/** Counts the readings, since a later one can overtake an earlier one. */
let readings = 0;
let timer = 0;
let isHeld = false;
let isActing = false;

/** The view that the address names: a queue, job, schedule, workflow, instance or search. */
const currentView = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));

/** Opens the view that the address names, or closes the dialog. */
function openView() {
  const { queue, workflow, id, schedule } = currentView();
  if (!queue && !workflow && !id) return dialog.close();
  $("#name").textContent = asLine([queue || workflow, id || schedule].filter(Boolean).join(": "));
  // The buttons still belong to the view that was shown before.
  for (const part of ["#finding", "#figures", "#actions", "#outcome", "#content"]) {
    $(part).replaceChildren();
  }
  $("#confirm").hidden = true;
  if (!dialog.open) dialog.showModal();
  return showView();
}

async function showView() {
  const view = currentView();
  if (view.queue && view.jobs) await showJobs(view);
  else if (view.queue) await (view.id ? showJob : view.schedule ? showSchedule : showQueue)(view);
  else if (view.workflow) await (view.id ? showInstance : showInstances)(view);
  else if (view.id) await showSearch(view);
}

/** Returns a handler that makes a request, shows the view again, and tells the outcome. */
function acting(request, inWords = () => "Done.") {
  return async (event) => {
    // After the first click of two, another message may be under the pointer.
    if (isActing || event?.detail > 1) return;
    isActing = true;
    say("Working …");
    const outcome = await attempt(request);
    isActing = false;
    if (!outcome) return;
    const address = location.hash;
    await showView();
    // This replaces the complaint of a view whose job or schedule the action has removed.
    if (location.hash === address) say(inWords(outcome));
  };
}

/** Reads the metrics, with those of the open queue even if the list lacks it. */
async function readSamples(prefix) {
  const read = async (prefix) =>
    parse(await ask(`/metrics?${new URLSearchParams({ queues: QUEUES, prefix })}`));
  const [samples, { queue }] = [await read(prefix), currentView()];
  const isItsOwn = ({ labels }) => labels.queue === queue;
  if (!queue || samples.some(isItsOwn)) return samples;
  return samples.concat((await read(queue).catch(() => [])).filter(isItsOwn));
}

/** Shows new figures, and the verdict on them. */
async function refresh() {
  const [prefix, reading] = [$("#search").prefix.value.trim(), ++readings];
  const now = { samples: await readSamples(prefix), at: performance.now() };
  if (reading !== readings) return;
  const queues = withRates("queue", before, now);
  judge(queues, now);
  if (reading !== readings) return;
  showSummary(before, now);
  showQueuesAndOpenOne(queues);
  const shards = withRates("shard", before, now);
  showShards(shards);
  before = now;
  void readHistories(queues, currentView().queue).then(() => showQueuesAndOpenOne(shownQueues));
  const unready = await ask("/readyz").then(
    () => "",
    (error) => error.message,
  );
  const trouble = unready || troubleOf(now.samples);
  // The next requests may wait for the disk that is the trouble.
  if (trouble) tell(trouble, "bad");
  const counts = [
    [queues.filter((it) => it.finding).length, "queue needs attention", "queues need attention"],
    [await showDeadLetters(queues), "dead letter"],
    [await showSchedules(prefix), "schedule is refused", "schedules are refused"],
    [await showWorkflows(queues), "stuck instance"],
    [await showPools(now), "pool fails", "pools fail"],
  ];
  if (trouble || reading !== readings) return;
  const findings = counts.filter(([count]) => count > 0).map((words) => counted(...words));
  findings.push(...saturationOf(shards, queues));
  const isPart = prefix || queues.length >= QUEUES || schedules?.cursor;
  const scope = isPart ? " (of the queues and schedules shown)" : "";
  tell((findings.join(", ") || "Healthy") + scope, findings.length ? "bad" : "good");
}

function showQueuesAndOpenOne(queues) {
  showQueues(queues);
  const { queue, id, schedule, jobs } = currentView();
  if (queue && !id && !schedule && !jobs) showQueueFigures(queue);
}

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
  if (samples.some((it) => it.name === "absent_groups" && it.value > 0)) {
    return "Some queues are not served, and not shown: see `ringway cluster ls`.";
  }
  const failed = has("member_reachable", 0) ?? has("member_disk_ok", 0);
  return failed ? `${failed.labels.member} is down, or its disk is full or stalled.` : "";
}

/** Reads all figures, and again after a pause. */
async function run() {
  clearTimeout(timer);
  try {
    await refresh();
    if (!$("#login").hidden) void openView();
    $("#login").hidden = true;
  } catch (error) {
    if (error.status === 401 && $("#login").hidden) {
      $("#login").hidden = false;
      dialog.close();
      $("#login").token.focus();
    }
    tell(error.status ? error.message : "The server does not answer.", "bad");
  }
  clearTimeout(timer);
  if (!isHeld) timer = setTimeout(run, document.hidden ? HIDDEN_EVERY_MS : EVERY_MS);
}

$("#login").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem("token", event.target.token.value.trim());
  event.target.token.value = "";
  void run();
});
$("#search").addEventListener("submit", (event) => event.preventDefault());
$("#search").addEventListener("input", () => void run());
$("#find").addEventListener("submit", (event) => {
  event.preventDefault();
  location.hash = addressOf({ id: event.target.job.value });
});
window.addEventListener("hashchange", openView);
dialog.addEventListener("close", () => {
  // A link keeps its view until the token is entered.
  const isLeft = !dialog.open && location.hash && $("#login").hidden;
  if (isLeft) history.pushState(null, "", location.pathname);
});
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
void openView();
