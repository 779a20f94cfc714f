"use strict";
// ---- Elements, tables and the dialog. Texts of users only ever become text nodes. ----

const $ = (selector, inside = document) => inside.querySelector(selector);

/** Characters that are invisible, or reorder or break a line. The commands escape them too. */
const CONTROLS = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;
const SHORT_ESCAPES = { "\t": "\\t", "\n": "\\n", "\r": "\\r" };
const escapeOf = (control) =>
  SHORT_ESCAPES[control] ?? `\\u{${control.codePointAt(0).toString(16)}}`;

/** Text on one line, with escapes for its control characters. */
const asLine = (text) => String(text).replace(CONTROLS, escapeOf);
/** Text that keeps its lines and tabs. */
const asLines = (text) =>
  String(text)
    .replaceAll("\r\n", "\n")
    .replace(CONTROLS, (control) => ("\n\t".includes(control) ? control : escapeOf(control)));

/** An element with these children; texts stay texts, and only `pre` keeps their lines. */
function make(tag, attributes = {}, ...children) {
  const element = ["svg", "path"].includes(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else element.setAttribute(name, value);
  }
  const shown = tag === "pre" ? asLines : asLine;
  const present = children.filter((child) => ![false, null, undefined].includes(child));
  element.append(...present.map((child) => (child instanceof Node ? child : shown(child))));
  return element;
}

const button = (text, onclick, more) => make("button", { type: "button", onclick, ...more }, text);

/** A button for an action that cannot be undone. It asks before it acts. */
function askingButton(text, question, action) {
  const first = button(text, () => {
    const no = button("No", () => {
      asking.replaceWith(first);
      first.focus();
    });
    const yes = button("Yes", action, { class: "danger" });
    const asking = make("span", { class: "asking" }, question, yes, no);
    first.replaceWith(asking);
    no.focus();
  });
  return first;
}

/** The address of a view, such as { queue } or { workflow, id }. */
const addressOf = (view) => `#${new URLSearchParams(view)}`;
const link = (view, text) => make("a", { href: addressOf(view) }, text);

/** Replaces the content of an element if it differs, and keeps the focus where it was. */
function update(element, ...children) {
  const isSame = (child, at) => child.isEqualNode(element.childNodes[at]);
  if (children.length === element.childNodes.length && children.every(isSame)) return;
  const focused = element.contains(document.activeElement) && document.activeElement.textContent;
  element.replaceChildren(...children);
  const controls = focused ? [...element.querySelectorAll("a, button")] : [];
  controls.find((control) => control.textContent === focused)?.focus({ preventScroll: true });
}

/** The headings of the columns that have words instead of numbers. */
const WORDS = `Queue Workflow Instance Process State Job Task Tenant Reason Shard Schedule Times
  Host Role Version Disk Message`.split(/\s+/);

/** Fills a table. On a narrow screen each row is a card, whose cells repeat their headings. */
function fill(table, headings, rows, head = (text, kind) => make("th", kind, text)) {
  const kind = (text) => ({ class: WORDS.includes(text.split(" ")[0]) ? "text" : "figure" });
  const cell = (it, at) => make("td", { ...kind(headings[at]), "data-label": headings[at] }, it);
  const heads = headings.map((text) => head(text, { scope: "col", ...kind(text) }));
  const lines = rows.map((row) => make("tr", {}, ...row.map(cell)));
  update(table, make("thead", {}, make("tr", {}, ...heads)), make("tbody", {}, ...lines));
}

/** Fills the table of a section, or hides the section if there are no rows. */
function showTable(section, headings, rows) {
  section.hidden = rows.length === 0;
  fill($("table", section), headings, rows);
}

/** A name, and below it what is wrong, if there is anything. */
const marked = (name, finding) =>
  make("div", {}, name, Boolean(finding) && make("div", { class: "bad" }, finding));

const tile = (name, ...value) => make("div", {}, make("dt", {}, name), make("dd", {}, ...value));

const timeTile = (name, ms) => tile(name, fromNow(ms), make("small", {}, moment(ms)));

const card = (title, text) =>
  text && make("li", {}, make("h3", {}, title), make("pre", { tabindex: "0" }, text));

const showActions = (...actions) => $("#actions").replaceChildren(...actions.filter(Boolean));

const say = (text) => ($("#outcome").textContent = asLine(text));

/** Makes a request for the dialog. Returns nothing if it fails, or another view is open by then. */
async function attempt(request, onFailure) {
  const address = location.hash;
  const answer = await request().catch((error) => {
    if (location.hash !== address) return;
    say(error.message);
    onFailure?.();
  });
  return location.hash === address ? answer : undefined;
}
