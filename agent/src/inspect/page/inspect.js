// The inspector page. Request data is only inserted as textContent, never as markup.

import { $, el, fill, say, still } from "/base.js";
import { bytes, releaseImage, parameters, side } from "/message.js";

const METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
// Upper bounds of the histogram buckets, in milliseconds.
const BUCKETS = [1, 3, 10, 30, 100, 300, 1000, 3000, 10000, Infinity];
// A list limit above the number of requests that an agent retains.
const ALL = 1_000_000;
// Fetch timeout in milliseconds. The agent responds to a long poll within 25 s.
const TIMEOUT_MS = 40_000;
// How often the endpoints are fetched, in milliseconds. The long poll reports only requests.
const ENDPOINTS_INTERVAL_MS = 3000;
// Endpoints beyond this number are folded.
const FIRST_ENDPOINTS = 3;

let token = "";
// The token of the agent run that the listed requests belong to. Each run has a new token and restarts IDs at 1.
let agent = "";
let version = 0;
// Whether to list all recorded requests instead of only the newest.
let all = false;
// Sequence number of list requests, used to discard stale responses.
let listSequence = 0;
let requests = [];
let selected = null;
// The JSON that the detail pane shows. It is redrawn only when this changes.
let drawn = "";
// The request to compare with the next one selected.
let marked = null;
// The JSON that the list of endpoints shows.
let drawnEndpoints = "";

const fetchUncached = (path, options) => fetch(path, { ...options, cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });

async function fetchOk(path, options) {
  const response = await fetchUncached(path, options);
  if (!response.ok) {
    const body = await response.json().catch(() => ({}));
    throw new Error(body.error ?? `status ${response.status}`);
  }
  return response;
}

const write = (method, path, value) => fetchOk(path, {
  method,
  headers: { "x-piko-inspect-token": token, "content-type": "application/json" },
  body: value === undefined ? undefined : JSON.stringify(value),
});

function query() {
  const form = $("filter");
  if (!form.checkValidity()) return null;
  const given = [...new FormData(form)].filter(([, value]) => value !== "");
  return new URLSearchParams(given).toString();
}

/** Fetches the list and renders it, after awaiting `wait` if given. */
async function refresh(wait) {
  const filter = query();
  if (filter === null) return;
  const sequence = listSequence += 1;
  const list = await (await fetchOk(`/api/requests?${filter}${all ? `&limit=${ALL}` : ""}`)).json();
  await wait?.();
  if (sequence !== listSequence) return;
  version = list.version;
  requests = list.requests;
  $("har").href = `/api/har?${filter}`;
  const lost = list.lost > 0 ? `, ${list.lost} not recorded` : "";
  const more = list.more > 0 ? ` of ${requests.length + list.more}` : "";
  $("state").textContent = `${requests.length}${more} shown, ${bytes(list.used_bytes)} used${lost}`;
  $("more").hidden = list.more === 0;
  drawList();
  drawHistogram();
  if (selected !== null) await show(selected, wait);
}

/** Fetches the endpoints, and renders them if they have changed. */
async function refreshEndpoints() {
  const text = await (await fetchOk("/api/endpoints")).text();
  if (text === drawnEndpoints) return;
  drawnEndpoints = text;
  const rows = JSON.parse(text).endpoints.map(endpointRow);
  const parts = [el("ul", {}, ...rows.slice(0, FIRST_ENDPOINTS))];
  if (rows.length > FIRST_ENDPOINTS) {
    const rest = rows.slice(FIRST_ENDPOINTS);
    const folded = el("details", {}, el("summary", {}, `${rest.length} more`), el("ul", { tabindex: 0 }, ...rest));
    folded.open = Boolean($("endpoints").querySelector("details")?.open);
    parts.push(folded);
  }
  $("endpoints").replaceChildren(...parts);
  $("endpoints").hidden = rows.length === 0;
}

function endpointRow(one) {
  return el("li", {}, publicLocation(one), el("span", { class: "service" }, `→ ${one.service}`));
}

/** Where clients reach an endpoint, or why they cannot. */
function publicLocation(one) {
  if (one.refused) return el("span", { class: "error" }, `${one.endpoint} (refused: ${one.refused})`);
  if (one.url) {
    // A URL with a placeholder leads nowhere.
    if (/:\/\/PORT--|\*/.test(one.url)) return one.url;
    return el("a", { href: one.url, target: "_blank", rel: "noreferrer" }, one.url);
  }
  const address = one.address ?? one.hosts.join(", ");
  if (address) return `${one.endpoint} at ${address}`;
  return `${one.endpoint} (no public URL${one.no_url ? `: ${one.no_url}` : ""})`;
}

const failed = (one) => one.error || (one.grpc_status ?? "0") !== "0";
const formatDuration = (ms) => ms === null ? "…" : ms < 1000 ? `${ms.toFixed(ms < 10 ? 1 : 0)} ms` : `${(ms / 1000).toFixed(1)} s`;

/** Formats a timestamp in local time, with the date if it is not today. */
function formatTime(ms) {
  const at = new Date(ms);
  return at.toDateString() === new Date().toDateString() ? at.toLocaleTimeString() : at.toLocaleString();
}

function drawList() {
  const make = ({ id }) => el("li", { id: `r${id}`, role: "option", onclick: () => select(id, revealDetail) });
  fill($("list"), requests, (one) => one.id, make, drawRow);
  $("none").hidden = requests.length > 0;
  if (selected !== null && $(`r${selected}`)) $("list").setAttribute("aria-activedescendant", `r${selected}`);
  else $("list").removeAttribute("aria-activedescendant");
}

function drawRow(row, one) {
  row.setAttribute("aria-selected", String(one.id === selected));
  const json = JSON.stringify(one);
  if (row.json === json) return;
  row.json = json;
  row.replaceChildren(
    el("span", {}, one.method),
    el("span", { class: failed(one) ? "error" : `s${Math.floor((one.status ?? 0) / 100)}` }, String(one.status ?? "…")),
    el("span", { class: "path" }, one.grpc_method ?? one.path,
      el("small", {}, [formatTime(one.started_ms), one.endpoint, one.kind === "http" ? "" : one.kind, one.error ?? "",
        one.grpc_status && failed(one) ? `status ${one.grpc_status}` : "", one.replay_of ? `replay of ${one.replay_of}` : ""]
        .filter(Boolean).join(" · "))),
    el("span", { class: "took" }, formatDuration(one.duration_ms)));
}

function drawHistogram() {
  const counts = BUCKETS.map(() => 0);
  for (const one of requests) {
    if (one.duration_ms !== null) counts[BUCKETS.findIndex((end) => one.duration_ms < end)] += 1;
  }
  const maxCount = Math.max(1, ...counts);
  const label = (end) => end === Infinity ? "more" : end < 1000 ? `<${end} ms` : `<${end / 1000} s`;
  const tick = (end) => end === Infinity ? "more" : end < 100 ? `${end}ms` : `${end / 1000}s`;
  $("histogram").replaceChildren(...BUCKETS.map((end, n) => {
    const bar = el("span"), title = `${label(end)}: ${counts[n]} requests`;
    bar.style.height = `${1 + Math.ceil(47 * counts[n] / maxCount)}px`;
    return el("div", { title, role: "img", "aria-label": title }, String(counts[n] || ""), bar, tick(end));
  }));
}

/** In the one-column layout, the request is below the list. */
function revealDetail() {
  if ($("detail").offsetTop > $("left").offsetTop) $("detail").scrollIntoView();
}

function select(id, onShown) {
  if (marked !== null && marked !== id) {
    const other = marked;
    marked = null;
    compare(other, id).then(onShown).catch((error) => say(error.message));
    return;
  }
  selected = id;
  drawn = "";
  history.replaceState(null, "", `#${id}`);
  drawList();
  $(`r${id}`)?.scrollIntoView({ block: "nearest" });
  show(id).then(onShown).catch((error) => say(error.message));
}

/** Clears the selection, so that shortcuts cannot replay or edit it. */
function clearSelection() {
  selected = null;
  drawn = "";
}

/** Resets the view after the recorded requests are gone. */
function resetView() {
  clearSelection();
  marked = null;
  history.replaceState(null, "", location.pathname);
  $("edit").close();
  $("detail").replaceChildren();
}

/** Shows the differences between two requests until another is selected. */
async function compare(a, b) {
  const { differences } = await (await fetchOk(`/api/requests/${a}/diff/${b}`)).json();
  clearSelection();
  drawList();
  const cell = (text) => el("td", {}, text ?? "–");
  const rows = differences.map((one) => el("tr", {}, cell(one.what), cell(one.a), cell(one.b)));
  const title = (text) => el("th", { scope: "col" }, text);
  $("detail").replaceChildren(
    el("h2", {}, `${a} and ${b}`),
    differences.length === 0 ? el("p", { class: "hint" }, "No differences.")
      : el("table", { id: "diff" }, el("thead", {}, el("tr", {}, title("Field"), title(`Request ${a}`), title(`Request ${b}`))), el("tbody", {}, ...rows)));
}

function mark() {
  if (selected === null) return;
  marked = selected;
  say("select the request to compare with");
}

async function show(id, wait) {
  const response = await fetchUncached(`/api/requests/${id}`);
  if (id !== selected) return;
  if (response.status === 404) {
    $("detail").replaceChildren(el("p", { class: "hint" }, "This request is no longer available."));
    return;
  }
  const text = await response.text();
  if (text === drawn || id !== selected) return;
  drawn = text;
  const one = JSON.parse(text);
  releaseImage();
  const load = async (name) => (await fetchOk(`/api/requests/${id}/${name}`)).arrayBuffer();
  const sides = await Promise.all([side(one, "request", load), one.response ? side(one, "response", load) : null]);
  await wait?.();
  if (id !== selected) return;
  const status = one.status === null ? "in flight" : `${one.status}${one.error ? ` ${one.error}` : ""}`;
  $("detail").replaceChildren(
    el("h2", {}, `${one.method} ${one.path}`),
    el("p", {}, `${status} · ${formatDuration(one.duration_ms)} · ${one.host} · ${one.endpoint} · ${formatTime(one.started_ms)}`
      + (one.grpc_method ? ` · gRPC ${one.grpc_method}, status ${one.grpc_status ?? "pending"}` : "")),
    ...(one.means ? [el("p", {}, [one.means, one.helps].filter(Boolean).join(": "))] : []),
    el("div", { class: "actions" },
      el("button", { type: "button", onclick: replay }, "Replay"),
      el("button", { type: "button", onclick: () => edit(one) }, "Edit and replay"),
      el("button", { type: "button", onclick: copy }, "Copy as curl"),
      el("button", { type: "button", onclick: mark }, "Compare")),
    ...parameters(one.path),
    ...sides.filter(Boolean).flat());
}

async function sent(promise) {
  try {
    const { id } = await (await promise).json();
    selected = id;
    drawn = "";
    say(`replayed as request ${id}`);
    await refresh();
  } catch (error) { say(error.message); }
}

function replay() {
  if (selected !== null) return sent(write("POST", `/api/requests/${selected}/replay`));
}

async function copy() {
  if (selected === null) return;
  try {
    await navigator.clipboard.writeText((await (await fetchOk(`/api/requests/${selected}/curl`)).text()).trim());
    say("copied");
  } catch (error) { say(error.message); }
}

/** Restores the original line endings: a textarea converts them to LF, but multipart forms (RFC 7578) need CRLF. */
function withLineEnds(edited, original) {
  const ends = original.match(/\r\n|\r|\n/g) ?? [], before = original.split(/\r\n|\r|\n/), lines = edited.split("\n");
  const changed = lines.findIndex((line, at) => line !== before[at]);
  return lines.slice(1).reduce((text, line, at) => {
    // Lines above the first change are matched from the start, the others from the end.
    const end = changed < 0 || at < changed ? at : at + before.length - lines.length;
    return text + (ends[Math.min(Math.max(end, 0), ends.length - 1)] ?? "\n") + line;
  }, lines[0]);
}

function edit(one) {
  const form = $("edit").querySelector("form");
  const { method, path, headers, body: text } = form.elements;
  method.value = one.method;
  path.value = one.path;
  headers.value = one.request.headers.map(([key, value]) => `${key}: ${value}`).join("\n");
  // A decompressed body would no longer match its Content-Encoding header, so it is not editable.
  const whole = one.request.text !== undefined && !one.request.cut && !one.request.unpacked;
  text.value = whole ? one.request.text : "";
  const before = text.value;
  $("edit-hint").textContent = whole ? "" : one.request.cut
    ? "The body was not recorded in full. Enter a body to send." : "The body is binary or compressed. Leave this empty to send it unchanged.";
  $("edit").onclose = () => {
    if ($("edit").returnValue !== "send") return;
    const lines = headers.value.split("\n").filter((line) => line.trim() !== "").map((line) => {
      const at = line.indexOf(":");
      return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
    });
    const value = { method: method.value, headers: lines };
    // Unchanged fields are omitted, so the agent uses the recorded values.
    if (path.value !== one.path) value.path = path.value;
    if (text.value !== before) value.text = whole ? withLineEnds(text.value, one.request.text) : text.value;
    sent(write("POST", `/api/requests/${one.id}/replay`, value));
  };
  $("edit").returnValue = "";
  $("edit").showModal();
}

function move(by) {
  const at = requests.findIndex((one) => one.id === selected);
  const next = requests[at < 0 ? 0 : Math.min(requests.length - 1, Math.max(0, at + by))];
  if (next) select(next.id);
}

const KEYS = {
  j: () => move(1), ArrowDown: () => move(1), k: () => move(-1), ArrowUp: () => move(-1), r: replay, c: copy, d: mark,
  e: () => { if (drawn) edit(JSON.parse(drawn)); }, "/": () => $("filter").elements.text.focus(),
};
addEventListener("keydown", (event) => {
  const typing = event.target.closest?.("input, select, textarea, dialog, pre");
  if (typing || event.ctrlKey || event.metaKey || event.altKey || !KEYS[event.key]) return;
  event.preventDefault();
  KEYS[event.key]();
});
addEventListener("submit", (event) => { if (event.target === $("filter")) event.preventDefault(); });
$("filter").addEventListener("input", () => refresh().catch((error) => say(error.message)));
$("clear").addEventListener("click", async () => {
  try {
    await write("DELETE", "/api/requests");
    resetView();
    await refresh();
  } catch (error) { say(error.message); }
});
$("more").querySelector("button").addEventListener("click", () => {
  all = true;
  refresh().catch((error) => say(error.message));
});
$("filter").elements.method.append(...METHODS.map((name) => el("option", {}, name)));

/** Waits while the tab is hidden. Browsers allow six connections per host, so a seventh polling tab would stay blank. */
const whenVisible = () => document.hidden
  ? new Promise((done) => addEventListener("visibilitychange", done, { once: true })) : null;

/** Long-polls for changes forever, retrying after a pause if the agent is unreachable. */
async function poll() {
  for (;;) {
    try {
      if (!token) {
        const newToken = (await (await fetchOk("/api/token")).json()).token;
        // After a restart the selected ID refers to a different request, which `r` would replay.
        if (agent && agent !== newToken) resetView();
        token = agent = newToken;
        await Promise.all([refreshEndpoints(), refresh()]);
        // Restore the selection from a link or a reload.
        if (selected === null && /^#\d+$/.test(location.hash)) select(Number(location.hash.slice(1)));
      }
      await whenVisible();
      await fetchOk(`/api/news?after=${version}`);
      await refresh(still);
      await new Promise((done) => setTimeout(done, 150));
    } catch {
      // A new agent has another token.
      token = "";
      $("state").textContent = "the agent is not responding; retrying";
      await new Promise((done) => setTimeout(done, 1000));
    }
  }
}
/** A node may report a URL at any time, such as when the agent connects. */
async function pollEndpoints() {
  for (;;) {
    await new Promise((done) => setTimeout(done, ENDPOINTS_INTERVAL_MS));
    await whenVisible();
    // If the agent does not respond, `poll` reports it.
    if (token) await refreshEndpoints().catch(() => {});
  }
}

poll();
pollEndpoints();
