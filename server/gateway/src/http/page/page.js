// ---- The page: it reads the figures regularly, shows the verdict, and opens views ----

/** The pause between two readings, and while the page is not visible. */
const [EVERY_MS, HIDDEN_EVERY_MS] = [2000, 60_000];
/** The server reads all queues each time, so the pause is longer if it has many. */
const [MANY_QUEUES, MANY_EVERY_MS] = [20_000, 5000];

const dialog = $("dialog");
/** The last reading of the figures. */
let before = null;
/** Counts the readings, since a later one can overtake an earlier one. */
let readings = 0;
let timer = 0;
let everyMs = EVERY_MS;
let isHeld = false;
let isActing = false;

/** The view that the address names: a queue, job, schedule, workflow, instance or search. */
const currentView = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));

/** Opens the view that the address names, or closes the dialog. */
function openView() {
  const { queue, workflow, id, schedule, tool } = currentView();
  if (!queue && !workflow && !id && !tool) return dialog.close();
  const heading = tool && (tool === "connections" ? "Connections" : "Definitions");
  const title = [queue || workflow, id || schedule || heading];
  $("#name").textContent = asLine(title.filter(Boolean).join(": "));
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
  if (view.tool) await (view.tool === "connections" ? showConnections : showDefinitions)(view);
  else if (view.queue && view.failed) await showFailures(view);
  else if (view.queue && view.jobs) await showJobs(view);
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

/** Reads the overview, with the open queue even if the list lacks it. */
async function readOverview() {
  const wanted = { ...listing, search: $("#search").part.value.trim() };
  const [all, { queue }] = [await askFor(["overview"], {}, wanted), currentView()];
  if (queue && all.queues?.every(({ name }) => name !== queue)) {
    const { queues = [] } = await askFor(["overview"], {}, { prefix: queue, sort: "name" });
    all.queues.push(...queues.filter(({ name }) => name === queue));
  }
  return all;
}

/** Shows new figures, and the server's verdict. */
async function refresh() {
  const reading = ++readings;
  const [all, at] = [await readOverview(), performance.now()];
  if (reading !== readings) return;
  tell(all.summary, all.status.verdict === "healthy" ? "good" : "bad");
  showAttention(all.status);
  showMembers(all.members, all.spare_hosts);
  const seconds = (at - before?.at) / 1000;
  const numbered = (all.shards ?? []).map((figures, name) => ({ name, figures }));
  const queues = withRates(all.queues ?? [], before?.queues, seconds);
  const shards = withRates(numbered, before?.shards, seconds);
  showSummary(shards, Boolean(before));
  showShards(shards);
  showQueuesAndOpenOne(queues);
  showRest(all);
  if (all.rest?.queues > MANY_QUEUES) everyMs = MANY_EVERY_MS;
  before = { at, queues, shards };
  // Further requests would wait for a server that does not serve.
  if (!all.queues) return;
  showPools(all.pools);
  void readHistories(queues, currentView().queue).then(() => showQueuesAndOpenOne(shownQueues));
  await Promise.all([showSchedules(all.with_schedules), showWorkflows(all.with_workflows)]);
}

function showQueuesAndOpenOne(queues) {
  showQueues(queues);
  const { queue, id, schedule, jobs, failed, tool } = currentView();
  if (queue && !(id || schedule || jobs || failed || tool)) showQueueFigures(queue);
}

function tell(text, kind) {
  const state = $("#state");
  if (state.textContent !== asLine(text)) state.textContent = asLine(text);
  state.className = kind;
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
  if (!isHeld) timer = setTimeout(run, document.hidden ? HIDDEN_EVERY_MS : everyMs);
}

$("#login").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem("token", event.target.token.value.trim());
  event.target.token.value = "";
  void run();
});
$("#search").addEventListener("submit", (event) => event.preventDefault());
$("#search").addEventListener("input", () => list({}));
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
