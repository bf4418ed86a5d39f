// The cluster page. Names of nodes, agents and endpoints are untrusted, so they are only ever set through textContent.

import { $, el, escapeBidi, fill, say, still } from "./base.js";
import { endpointLink, selectedEndpoint, showEndpoint, switchView } from "./endpoint.js";
import { showHealth, showTotals } from "./summary.js";

// Poll interval while the page is visible, in milliseconds.
const EVERY = 2000;
// Request timeouts in milliseconds. The node waits up to 2 s for other nodes, and 15 s for a forwarded command.
const ANSWER = 5000, ORDER = 20_000;
// A node returns at least this many matching rows, if that many exist.
const MANY = 200;
const IS_PHONE = matchMedia("(max-width: 700px)").matches;
// The rows of a table before "Show more".
const FIRST_ROWS = IS_PHONE ? 10 : 20;
// From weakest to strongest.
const PROTECTION = {
  open: ["Open", "No guard applies. Plugins and the service's own login do not count."],
  unknown: ["Unknown", "It may be open: nodes differ, are older or do not respond, or the name is a wildcard."],
  partial: ["Partial", "Some routes are open to anyone."],
  internal: ["Internal", "It is as open as the endpoints that lead to it."],
  protected: ["Protected", "Every client must pass a guard."],
};

// Never persisted.
let token = "";
// Whether the port requires a token. Null until it has responded.
let guarded = null;
let overview = null;
let certificates = [];
// The current page of agents, and the cursors of the pages up to it.
let agents = null, cursors = [];
// Sequence number of the latest refresh, used to discard stale responses.
let turn = 0;
// The filter that the overview was fetched with, and when it arrived.
let found = "", came = null;
let typing;
// Whether the certificates without a problem are listed too.
let areCertificatesUnfolded = false;

async function ask(path, method = "GET") {
  const headers = token ? { authorization: `Bearer ${token}` } : {};
  const signal = AbortSignal.timeout(method === "GET" ? ANSWER : ORDER);
  let answer, text;
  try {
    answer = await fetch(path, { method, headers, signal, cache: "no-store" });
    text = await answer.text();
  } catch { throw new Error("the node is not responding"); }
  const told = parse(text);
  if (!answer.ok) throw Object.assign(new Error(told.error ?? `status ${answer.status}`), { status: answer.status });
  return told;
}

function parse(text) {
  try { return JSON.parse(text); } catch { return {}; }
}

const rate = (value) => value === 0 ? "0" : value < 0.1 ? "< 0.1" : value < 10 ? value.toFixed(1) : Math.round(value).toString();
const ms = (value) => value === null ? "–" : `${value < 10 ? value.toFixed(1) : Math.round(value)} ms`;
const utc = (seconds) => seconds && seconds < Date.UTC(10_000) / 1000 ? `${new Date(1000 * seconds).toISOString().slice(0, 16).replace("T", " ")} UTC` : "–";
const isExpired = (certificate) => Boolean(certificate.expires_at) && 1000 * certificate.expires_at < Date.now();
const size = (bytes) => {
  const power = Math.min(4, Math.floor(Math.log2(bytes || 1) / 10));
  return `${(bytes / 1024 ** power).toFixed(power && 1)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
};
const known = (value) => value ?? "no response";
const number = (title, text, look) => ({ title, text, look, class: "number" });
const protectionOf = (one) => one.upstreams ? (Object.hasOwn(PROTECTION, one.protection) ? one.protection : "unknown") : null;
const protectionText = (one) => [PROTECTION[protectionOf(one)]?.[0], one.guards?.join(", ")].filter(Boolean).join(": ");
const linkOf = (one) => /^https?:\/\//.test(one.url) ? one.url : null;
const isFailing = (one) => one.failed_per_s > 0 || one.aside > 0 || one.upstreams === 0 && one.per_s + one.in_flight > 0;
const isPast = (error) => error.per_minute === 0;
const listOf = (names, max, more = 0) => {
  const rest = Math.max(0, names.length - max) + more;
  return names.slice(0, max).join(", ") + (rest ? ` and ${rest.toLocaleString("en")} more` : "");
};
const agentOf = (tunnel) => tunnel.name ? `${tunnel.name} (${tunnel.agent})` : tunnel.agent;

/** Nodes do not keep the names that clients make up, since there is no bound to them. */
function lastSeenOn(error) {
  const names = listOf(error.endpoints ?? [], 5);
  if (names || error.code !== "endpoint_unknown") return names;
  return "See the field “host” in the access log or the JSON error";
}

// Whether a node's policies differ from those of most nodes. Without a majority, all differ.
function hasDrifted(node) {
  const digests = overview.nodes.map((other) => other.digest).filter(Boolean);
  return Boolean(node.digest) && digests.filter((digest) => digest === node.digest).length * 2 <= digests.length;
}

// Per section: the row key, the columns, the row's command, and the text for an empty table. A column's `find` is
// the text that the filter searches, if there is more than it shows.
const PARTS = {
  nodes: {
    key: (node) => node.id,
    columns: [
      { title: "Node", text: (node) => node.id + (node.id === overview.node ? " (this node)" : "") },
      { title: "Status", text: (node) => node.status, look: (node) => node.status === "active" ? "good" : "worst" },
      { title: "Phase", text: (node) => node.status === "active" ? known(node.phase) : "–",
        look: (node) => node.phase === "serving" ? "good" : "bad" },
      { title: "Version", text: (node) => node.version ?? "–" },
      { title: "Policies", text: (node) => (node.digest ?? "–") + (hasDrifted(node) ? " (differs)" : ""),
        look: (node) => hasDrifted(node) ? "worst" : "" },
      number("Requests/s", (node) => rate(node.per_s)),
      number("In flight", (node) => node.requests ?? "–"),
      number("Tunnels", (node) => node.tunnels ?? "–"),
      { title: "Links to", text: (node) => node.links.join(", ") || (isCut(node) ? "none" : "–"), class: "wrap", look: (node) => isCut(node) ? "worst" : "" },
    ],
    order: (node) => node.phase === "serving" && overview.nodes.length > 1 ? DRAIN : node.phase === "drained" ? UNDRAIN : null,
  },
  errors: {
    key: (error) => error.code,
    columns: [
      { title: "Code", text: (error) => error.code, look: (error) => error.per_minute > 0 ? "worst" : "" },
      { title: "Last seen on", text: lastSeenOn, class: "wrap" },
      number("Per minute", (error) => rate(error.per_minute)),
      number("Since start", (error) => error.total),
      { title: "Meaning", text: (error) => error.means ?? "", class: "wrap", folded: isPast },
      { title: "Suggested fix", text: (error) => error.helps ?? "", class: "wrap", folded: isPast },
    ],
    none: "No request has failed since the nodes started.",
  },
  endpoints: {
    key: (one) => one.endpoint,
    columns: [
      { title: "Endpoint", text: (one) => one.endpoint, link: (one) => one.upstreams === null ? null : endpointLink(one.endpoint) },
      { title: "URL", text: (one) => one.url ?? one.address ?? "", link: linkOf },
      { title: "Protocol", text: (one) => (one.protocols ?? []).join(", ").toUpperCase() },
      { title: "Protection", look: protectionOf, badge: (one) => PROTECTION[protectionOf(one)]?.[1], text: protectionText },
      number("Upstreams", (one) => one.upstreams === 0 ? "offline" : one.upstreams ?? "–", (one) => one.upstreams === 0 ? "worst" : ""),
      number("Ejected", (one) => one.aside || "", (one) => one.aside ? "bad" : ""),
      number("Requests/s", (one) => rate(one.per_s)),
      number("Failed/s", (one) => one.failed_per_s ? rate(one.failed_per_s) : "", (one) => one.failed_per_s ? "worst" : ""),
      number("In flight", (one) => one.in_flight),
      number("Latency", (one) => ms(one.per_s ? 1000 * one.busy / one.per_s : null)),
      { title: "Nodes", text: (one) => overview.nodes.length > 1 ? listOf(one.nodes, 2) : "", find: (one) => one.nodes, class: "wrap" },
    ],
    none: "No endpoints. To start an agent: piko agent http my-endpoint 4000",
  },
  agents: {
    limit: Infinity,
    key: (agent) => JSON.stringify([agent.name, agent.tenant, agent.subject, agent.agent_id]),
    columns: [
      { title: "Name", text: (agent) => agent.name ?? "–" },
      { title: "Endpoints", text: (agent) => listOf(agent.endpoints ?? [], 3, agent.more_endpoints), class: "wrap",
        // The node has also searched the endpoints that it does not list.
        find: (agent) => [agent.endpoints, found] },
      { title: "Tenant", text: (agent) => agent.tenant ?? "–" },
      { title: "Subject", text: (agent) => agent.subject ?? "–" },
      { title: "Labels", text: (agent) => Object.entries(agent.labels).map((label) => label.join("=")).join(", "), class: "wrap" },
      { title: "Version", text: (agent) => agent.version ?? "–" },
      { title: "Platform", text: (agent) => agent.platform ?? "–" },
      { title: "ID", text: (agent) => agent.agent_id },
      number("Tunnels", (agent) => agent.tunnels.length),
      { title: "Connected", text: (agent) => utc(Date.parse(agent.connected_at) / 1000), class: "wrap" },
      { title: "Token expires", text: (agent) => utc(agent.token_expires_at), class: "wrap" },
      number("Bytes in", (agent) => size(agent.bytes_in)),
      number("Bytes out", (agent) => size(agent.bytes_out)),
    ],
    none: "",
  },
  tunnels: {
    key: (tunnel) => `${tunnel.node} ${tunnel.id}`,
    columns: [
      { title: "Tunnel", text: (tunnel) => tunnel.id },
      { title: "Node", text: (tunnel) => tunnel.node },
      { title: "Agent", text: agentOf },
      { title: "Version", text: (tunnel) => tunnel.version ?? "–" },
      { title: "Address", text: (tunnel) => tunnel.addr },
      { title: "Endpoints", text: (tunnel) => listOf(tunnel.endpoints, 3), find: (tunnel) => tunnel.endpoints, class: "wrap" },
      number("In flight", (tunnel) => tunnel.inflight),
      number("Round trip", (tunnel) => ms(tunnel.rtt_ms)),
    ],
    order: () => KICK,
    none: "No agent is connected.",
  },
  plugins: {
    key: (plugin) => `${plugin.node} ${plugin.name}`,
    columns: [
      { title: "Plugin", text: (plugin) => plugin.name },
      { title: "Node", text: (plugin) => plugin.node },
      { title: "State", text: (plugin) => plugin.state, look: (plugin) => plugin.state === "active" ? "good" : "worst" },
      { title: "Unmatched patterns", text: (plugin) => (plugin.unmatched_endpoints ?? []).join(", "), class: "wrap" },
      number("Calls", (plugin) => plugin.calls),
      number("Denials", (plugin) => plugin.denials),
      number("Errors", (plugin) => Object.values(plugin.errors).reduce((sum, n) => sum + n, 0)),
      number("Memory", (plugin) => `${(plugin.memory_bytes / 1048576).toFixed(1)} MiB`),
    ],
    none: "",
  },
  certificates: {
    key: (one) => `${one.source} ${one.name} ${one.index}`,
    columns: [
      { title: "Name", text: (one) => one.name },
      { title: "Source", text: (one) => one.source === "acme" ? "ACME" : one.source },
      { title: "State", text: (one) => one.state, look: (one) => ({ valid: "good", pending: "bad" })[one.state] ?? "worst" },
      { title: "Expires", text: (one) => utc(one.expires_at), look: (one) => isExpired(one) ? "worst" : "" },
      { title: "Error", text: (one) => one.error ?? "", class: "wrap" },
    ],
    none: "",
  },
};

const DRAIN = {
  label: "Drain", name: (node) => `Drain ${node.id}?`,
  words: "Its agents and clients move to other nodes, and in-flight requests complete. You can resume the node later.",
  send: (node) => ask(`drain?forward=${encodeURIComponent(node.id)}`, "POST"), done: "node drained",
};
const UNDRAIN = {
  label: "Resume", name: (node) => `Resume ${node.id}?`,
  words: "The node reports ready and accepts agents again.",
  send: (node) => ask(`drain?forward=${encodeURIComponent(node.id)}`, "DELETE"), done: "node resumed",
};
const KICK = {
  label: "Kick", name: (tunnel) => `Reconnect ${agentOf(tunnel)}?`,
  words: "The agent opens a new tunnel, to another node if possible, and completes its in-flight requests on this one.",
  send: (tunnel) => ask(`tunnels/kick?id=${tunnel.id}&forward=${encodeURIComponent(tunnel.node)}`, "POST"), done: "reconnect requested",
};

/** Whether the node lacks a link to another active node. */
const isCut = (node) => node.status === "active"
  && overview.nodes.some((other) => other.id !== node.id && other.status === "active" && !node.links.includes(other.id));

/** Creates a section's empty table. */
function table(id) {
  const titles = PARTS[id].columns.map((column) => el("th", { scope: "col", role: "columnheader", class: column.class ?? "" }, column.title));
  if (PARTS[id].order) titles.push(el("th", { scope: "col", role: "columnheader" }, "Action"));
  PARTS[id].limit ??= FIRST_ROWS;
  $(id).open = !IS_PHONE || id === "endpoints";
  $(id).firstElementChild.append(el("span", { class: "count" }));
  $(id).append(
    el("div", { class: "scroll", tabindex: 0 }, el("table", { role: "table", "aria-labelledby": `${id}-title` },
      el("thead", { role: "rowgroup" }, el("tr", { role: "row" }, ...titles)), el("tbody", { role: "rowgroup" }))),
    el("button", { type: "button", class: "more", hidden: "", onclick: () => { PARTS[id].limit += 100; show(); } }, "Show more"),
    el("p", { class: "hint" }));
}

function row(part) {
  const made = el("tr", { role: "row" }, ...part.columns.map((column) => el("td", { role: "cell", "data-title": column.title })));
  if (part.order) made.append(el("td", { role: "cell", "data-title": "" }));
  return made;
}

const matches = (part, one, wanted) => part.columns.some((column) => String((column.find ?? column.text)(one)).toLowerCase().includes(wanted));

/** Updates only changed cells, to preserve focus and selection. */
function draw(id, more) {
  const part = PARTS[id], wanted = filter();
  const shown = overview[id].filter((one) => matches(part, one, wanted));
  fill($(id).querySelector("tbody"), shown.slice(0, part.limit), part.key, () => row(part), (made, one) => {
    part.columns.forEach((column, at) => {
      const cell = made.cells[at], text = escapeBidi(String(column.text(one)));
      const href = column.link?.(one), title = column.badge?.(one);
      if (cell.textContent !== text) {
        // Leaving the page would discard the token.
        const target = href?.startsWith("#") ? "_self" : "_blank";
        cell.replaceChildren(href ? el("a", { href, target, rel: "noreferrer" }, text) : title ? el("span", { class: "badge", title }, text) : text);
      }
      if (column.folded) fold(cell, text, column.folded(one));
      cell.className = `${column.class ?? ""} ${column.look?.(one) ?? ""}`.trim();
      cell.classList.toggle("long", /\S{40}/.test(text) || text.length > 40 && !column.class);
    });
    if (part.order) offer(made.lastElementChild, overview.takes_orders ? part.order(one) : null, one);
  });
  hideEmptyColumns($(id).querySelector("table"));
  $(id).querySelector(".scroll").hidden = shown.length === 0;
  $(id).querySelector(".more").hidden = shown.length <= part.limit;
  const count = (shown.length + (wanted ? 0 : more ?? 0)).toLocaleString("en");
  $(id).querySelector(".count").textContent = count + (wanted && more && shown.length >= MANY ? "+" : "");
  $(id).querySelector(".hint").textContent = hint(part, overview[id].length, shown.length, more, wanted);
}

/** Shows only the first line of a text until it is opened. */
function fold(cell, text, isFolded) {
  if (isFolded === Boolean(cell.firstElementChild) || !text) return;
  cell.replaceChildren(isFolded ? el("details", { class: "folded" }, el("summary", {}, text)) : text);
}

function hideEmptyColumns(table) {
  const [head, ...rows] = table.rows;
  for (const { cellIndex } of head.cells) {
    const isEmpty = rows.every((row) => ["", "–"].includes(row.cells[cellIndex].textContent));
    for (const row of table.rows) row.cells[cellIndex].hidden = isEmpty;
  }
}

/** The text below a table. When a node truncates its rows, it keeps those that match the filter. */
function hint(part, all, shown, more, wanted) {
  if (all === 0) return part.none;
  if (more && found !== wanted) return "Searching…";
  if (shown === 0) return "No rows match the filter.";
  return more && (wanted === "" || shown >= MANY) ? "Only the busiest are listed. The filter searches all." : "";
}

/** Renders the row's command button, if it has one. */
function offer(cell, order, one) {
  if (cell.firstChild?.textContent === order?.label) return;
  cell.replaceChildren(...(order ? [el("button", { type: "button", "aria-label": `${order.label}: ${agentOf(one) ?? one.id}`,
    onclick: () => makeSure(order, one) }, order.label)] : []));
}

function makeSure(order, one) {
  $("sure-title").textContent = escapeBidi(order.name(one));
  $("sure-words").textContent = order.words;
  $("sure-yes").textContent = order.label;
  $("sure").returnValue = "";
  $("sure").onclose = async () => {
    if ($("sure").returnValue !== "yes") return;
    try {
      await order.send(one);
      say(order.done);
      await refresh();
    } catch (error) { say(error.message); }
  };
  $("sure").showModal();
}

/**
 * A node may have thousands of certificates. Those that need attention come first, then those that expire soonest. The
 * latter are folded, unless the filter searches them.
 */
function showCertificates() {
  const wanted = filter();
  const isFine = (one) => one.state === "valid" && !one.error && !isExpired(one);
  const matching = certificates.filter((one) => matches(PARTS.certificates, one, wanted))
    .sort((a, b) => isFine(a) - isFine(b) || (a.expires_at ?? 0) - (b.expires_at ?? 0));
  const listed = areCertificatesUnfolded || wanted ? matching : matching.filter((one) => !isFine(one));
  overview.certificates = listed.slice(0, MANY);
  draw("certificates");
  const section = $("certificates");
  const more = listed.length > MANY ? ` ${listed.length - MANY} more hidden.` : "";
  section.querySelector(".count").textContent = matching.length.toLocaleString("en");
  section.querySelector(".hint").textContent = matching.length ? `On this node.${more}` : "No rows match the filter.";
  const fine = matching.filter(isFine).length;
  const button = section.querySelector(".unfold");
  button.textContent = `${areCertificatesUnfolded ? "Hide" : "Show"} ${fine} valid ${fine === 1 ? "certificate" : "certificates"}`;
  button.hidden = fine === 0 || wanted !== "";
  section.hidden = certificates.length === 0;
}

function toggleCertificates() {
  areCertificatesUnfolded = !areCertificatesUnfolded;
  showCertificates();
}

/** Renders the URL and the protection in the endpoint view. Unchanged ones keep their element, and so a selection. */
function showExposure(report) {
  const url = report.url ?? report.address ?? "–";
  if ($("endpoint-url").textContent !== url) {
    const href = linkOf(report);
    $("endpoint-url").replaceChildren(href ? el("a", { href, target: "_blank", rel: "noreferrer" }, url) : el("span", {}, url));
  }
  const protection = protectionOf(report);
  const badge = el("span", { class: "badge" }, protection ? protectionText(report) : "Offline");
  const meaning = el("span", { class: "hint" }, PROTECTION[protection]?.[1] ?? "");
  $("endpoint-protection").className = protection ?? "worst";
  if ($("endpoint-protection").textContent !== badge.textContent + meaning.textContent) {
    $("endpoint-protection").replaceChildren(badge, meaning);
  }
}

/** The nodes filter and page the agents, of which there may be thousands. */
function showAgents() {
  overview.agents = agents?.agents ?? [];
  draw("agents");
  const empty = found !== filter() ? "Searching…" : found ? "No rows match the filter." : "No agent is connected.";
  const missing = agents?.unresponsive.length ? ` No response from ${agents.unresponsive.join(", ")}.` : "";
  $("agents").querySelector(".hint").textContent =
    agents ? ($("agents").querySelector(".scroll").hidden ? empty : "") + missing : "This node is too old to list agents.";
  if (agents?.next || cursors.length) $("agents").querySelector(".count").textContent = `page ${cursors.length + 1}`;
  $("agents-previous").disabled = cursors.length === 0;
  $("agents-next").disabled = !agents?.next;
  $("agents-pages").hidden = cursors.length === 0 && !agents?.next;
}

/** Behind a load balancer, an older node without the route may respond. */
async function fetchOptional(path) {
  try {
    return await ask(path);
  } catch (error) {
    if (error.status === 404) return null;
    throw error;
  }
}

const fetchCertificates = async () => (await fetchOptional("status/certificates") ?? []).map((one, index) => ({ ...one, index }));
const fetchAgents = (find) => fetchOptional(`status/cluster/agents?${new URLSearchParams({ find, limit: 50, after: cursors.at(-1) ?? "" })}`);

/** Failing endpoints come first, then open ones. In a long list, traffic counts too, but coarsely, so that rows stay put. */
function sortEndpoints() {
  const traffic = (one) => overview.endpoints.length > FIRST_ROWS ? Math.ceil(Math.log10(1 + one.per_s)) : 0;
  const strength = (one) => one.upstreams === 0 ? Object.keys(PROTECTION).length : Object.keys(PROTECTION).indexOf(protectionOf(one));
  overview.endpoints.sort((a, b) => isFailing(b) - isFailing(a) || traffic(b) - traffic(a) || strength(a) - strength(b));
}

function findProblems() {
  const nodes = (test) => overview.nodes.filter((node) => node.status !== "left" && test(node)).map((node) => node.id);
  const problems = Object.entries({
    "Not responding": nodes((node) => !node.phase),
    "Not serving": nodes((node) => node.phase && node.phase !== "serving"),
    "Missing peer links": nodes(isCut),
    "Policies differ": nodes(hasDrifted),
    "Failing endpoints": overview.endpoints.filter(isFailing).map((one) => one.endpoint),
    "Inactive plugins": overview.plugins.filter((one) => one.state !== "active").map((one) => one.name),
    "Failing certificates": certificates.filter((one) => one.error || isExpired(one)).map((one) => one.name),
  });
  return problems.filter(([, names]) => names.length).map(([problem, names]) => `${problem}: ${listOf([...new Set(names)], 3)}`);
}

function show() {
  showHealth(findProblems().map(escapeBidi));
  sortEndpoints();
  draw("nodes");
  draw("errors");
  draw("endpoints", overview.more_endpoints);
  showAgents();
  draw("tunnels", overview.more_tunnels);
  draw("plugins");
  $("plugins").hidden = overview.plugins.length === 0;
  showCertificates();
  const orders = overview.takes_orders ? "" : "; read-only (set admin.auth to enable actions)";
  $("state").textContent = `${overview.nodes.length} ${overview.nodes.length === 1 ? "node" : "nodes"}${orders}`;
}

// Nodes search names, so a pasted URL stands for its first label.
const filter = () => $("filter").value.trim().toLowerCase().replace(/^https?:\/\/([^.:/]+).*/, "$1");

/** Fetches the overview and renders it, after awaiting `wait` if given. */
async function refresh(wait) {
  const mine = turn += 1;
  try {
    guarded ??= (await ask("ui/token")).needed;
    if (guarded && !token) return login();
    const endpoint = selectedEndpoint();
    if (endpoint) {
      const report = await ask(`status/endpoint?name=${encodeURIComponent(endpoint)}`);
      if (mine !== turn) return;
      came = new Date();
      $("login").hidden = true;
      showExposure(report);
      $("state").textContent = showEndpoint(report, { rate, ms, agentOf, escapeBidi });
      return;
    }
    const wanted = filter();
    const [told, listed, page] =
      await Promise.all([ask(`status/overview?find=${encodeURIComponent(wanted)}`), fetchCertificates(), fetchAgents(wanted)]);
    await wait?.();
    if (mine !== turn) return;
    [overview, certificates, agents, found, came] = [told, listed, page, wanted, new Date()];
    $("login").hidden = true;
    showTotals(overview, rate);
    show();
  } catch (error) {
    if (error.status === 401) {
      if (token) say(error.message);
      return login();
    }
    if (error.status === 400) $("login").hidden = true;
    const old = came ? `; last updated ${came.toLocaleTimeString()}` : "";
    $("state").textContent = `${error.message}, retrying${old}`;
    showHealth(["What this page shows may be out of date."], "No response");
  }
}

/** Prompts for a token. Polling pauses until one is entered. */
function login() {
  token = "";
  $("login").hidden = false;
  $("token").focus();
  $("state").textContent = "token required";
}

$("login").addEventListener("submit", (event) => {
  event.preventDefault();
  token = $("token").value.trim();
  $("token").value = "";
  refresh();
});
$("filter").addEventListener("input", () => {
  if (!overview) return;
  cursors = [];
  show();
  clearTimeout(typing);
  typing = setTimeout(() => refresh(), 300);
});
$("agents-previous").addEventListener("click", () => { cursors.pop(); refresh(); });
$("agents-next").addEventListener("click", () => {
  if (cursors.at(-1) !== agents.next) cursors.push(agents.next);
  refresh();
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.closest?.("input, dialog") || event.ctrlKey || event.metaKey || event.altKey) return;
  event.preventDefault();
  $("filter").focus();
});
addEventListener("hashchange", () => { if (switchView()) refresh(); });
Object.keys(PARTS).forEach(table);
$("certificates").append(el("button", { type: "button", class: "unfold", onclick: toggleCertificates }));
switchView();
for (;;) {
  // Do not poll while the page is hidden or waiting for a token.
  if (!document.hidden && $("login").hidden) await refresh(still);
  await new Promise((done) => setTimeout(done, EVERY));
}
