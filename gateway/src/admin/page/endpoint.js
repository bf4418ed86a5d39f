// The endpoint view of the cluster page, at `#endpoint=NAME`. Names and policies are untrusted, so they are only ever
// inserted as text nodes.

import { WINDOW, drawChart } from "./chart.js";

/**
 * @typedef {{upstreams: number, ejected: number, per_s: number, failed_per_s: number, busy: number, in_flight: number}} Traffic
 * @typedef {{agent: string, name?: string | null, node: string, version: string | null, addr: string, protocols: string[], rtt_ms: number | null}} Agent
 * @typedef {{pattern: string, rules: {rule: string, summary: string}[]}} Policy
 * @typedef {Traffic & {endpoint: string, node: string, policy: Policy[], agents: Agent[], more_upstreams: number,
 *   nodes: (Traffic & {id: string, responded: boolean})[]}} Report The response of `/status/endpoint`.
 * @typedef {{rate: (value: number) => string, ms: (value: number | null) => string, agentOf: (agent: Agent) => string,
 *   escapeBidi: (text: string) => string}} Formats
 */

/** @type {{time: number, traffic: Traffic}[]} */
let samples = [];
// A node computes rates from its previous query, so the first report may have none.
let hasBaseline = false;

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {Traffic} traffic */
const latency = (traffic) => traffic.per_s ? 1000 * traffic.busy / traffic.per_s : null;

/** The endpoint that the URL selects, if any. */
export const selectedEndpoint = () => new URLSearchParams(location.hash.slice(1)).get("endpoint") || null;

/** @param {string} name */
export const endpointLink = (name) => `#${new URLSearchParams({ endpoint: name })}`;

/** Switches to the view that the URL selects. Returns whether the view changed. */
export function switchView() {
  const name = selectedEndpoint(), view = byId("endpoint");
  if ((view.dataset.name ?? "") === (name ?? "")) return false;
  view.dataset.name = name ?? "";
  view.hidden = name === null;
  [samples, hasBaseline] = [[], false];
  byId("endpoint-details").hidden = true;
  byId("endpoint-title").textContent = `Endpoint ${name ?? ""}`;
  if (name === null) document.getElementById(location.hash.slice(1))?.scrollIntoView();
  else byId("endpoint-title").focus();
  return true;
}

/**
 * Updates only changed cells, to preserve a selection.
 * @param {string} id
 * @param {string[][]} rows
 * @param {string} hint
 */
function drawTable(id, rows, hint) {
  const table = /** @type {HTMLTableElement} */ (byId(id));
  const body = table.tBodies[0], headers = [...table.rows[0].cells];
  while (body.rows.length > rows.length) body.deleteRow(-1);
  rows.forEach((texts, index) => {
    const row = body.rows[index] ?? body.insertRow();
    // The narrow layout changes `display`, which drops the implicit roles.
    row.role = "row";
    texts.forEach((text, column) => {
      const cell = row.cells[column] ?? row.insertCell();
      cell.role = "cell";
      cell.className = headers[column].className;
      cell.dataset.title = headers[column].textContent ?? "";
      if (cell.textContent !== text) cell.textContent = text;
    });
  });
  table.hidden = rows.length === 0;
  byId(`${id}-hint`).textContent = hint;
}

/**
 * Renders a report, and adds it to the charts. Returns the text of the status line.
 * @param {Report} report
 * @param {Formats} formats
 */
export function showEndpoint(report, { rate, ms, agentOf, escapeBidi }) {
  const now = Date.now(), { upstreams, ejected, per_s, failed_per_s, busy, in_flight } = report;
  samples = samples.filter((sample) => now - sample.time < WINDOW);
  if (hasBaseline) samples.push({ time: now, traffic: { upstreams, ejected, per_s, failed_per_s, busy, in_flight } });
  hasBaseline = true;

  /** @param {(traffic: Traffic) => number | null} read */
  const series = (read) => samples.map(({ time, traffic }) => ({ time, value: read(traffic) }));
  /** @param {number | null} value */
  const perSecond = (value) => value === null ? "–" : `${rate(value)}/s`;
  drawChart(byId("chart-requests"), series((traffic) => traffic.per_s), perSecond);
  drawChart(byId("chart-errors"), series((traffic) => traffic.failed_per_s), perSecond);
  drawChart(byId("chart-latency"), series(latency), ms);

  const rules = report.policy.flatMap((policy) => policy.rules.map(({ rule, summary }) => [policy.pattern, rule, summary].map(escapeBidi)));
  drawTable("endpoint-policy", rules, rules.length
    ? `As configured on node ${report.node}. Listeners may restrict access further.`
    : `No rule in proxy.endpoints of node ${report.node} applies.`);

  const agents = report.agents.map((agent) =>
    [agentOf(agent), agent.node, agent.protocols.join(", "), agent.version ?? "–", agent.addr, ms(agent.rtt_ms)].map(escapeBidi));
  const none = agents.length ? "" : "No agent listens on this endpoint.";
  drawTable("endpoint-agents", agents, report.more_upstreams ? `Upstreams not listed: ${report.more_upstreams}.` : none);

  const nodes = report.nodes.map((node) => [node.id, String(node.upstreams), String(node.ejected), ...node.responded
    ? [rate(node.per_s), rate(node.failed_per_s), String(node.in_flight), ms(latency(node))]
    : ["no response", "–", "–", "–"]]);
  const isPartial = report.nodes.some((node) => !node.responded);
  drawTable("endpoint-nodes", nodes, isPartial ? "The charts omit nodes that do not respond." : "");

  byId("endpoint-details").hidden = false;
  return `${upstreams} ${upstreams === 1 ? "upstream" : "upstreams"}, ${rate(per_s)} requests/s`;
}
