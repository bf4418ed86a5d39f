// The top of the cluster page: health, totals, and charts of all requests.

import { WINDOW, drawChart } from "./chart.js";

/**
 * @typedef {{status: string, phase: string | null, per_s: number, failed_per_s?: number}} ClusterNode
 * @typedef {{nodes: ClusterNode[], protection?: Record<string, number>,
 *   errors: {code: string, per_minute: number}[]}} Overview Older nodes omit the optional fields.
 */

/** @type {{time: number, per_s: number, failed_per_s: number}[]} */
let samples = [];
// A node computes rates from its previous query, so the first report may have none.
let hasBaseline = false;

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/**
 * @param {string[]} problems
 * @param {string} title
 */
export function showHealth(problems, title = problems.length ? "Needs attention" : "Healthy") {
  byId("health").className = problems.length ? "worst" : "good";
  byId("health-title").textContent = title;
  const lines = problems.length ? problems : ["All nodes are serving, and no endpoint is failing."];
  byId("problems").replaceChildren(...lines.map((textContent) => Object.assign(document.createElement("li"), { textContent })));
}

/**
 * Renders the totals of an overview, and adds it to the charts.
 * @param {Overview} overview
 * @param {(value: number) => string} rate
 */
export function showTotals({ nodes, protection, errors }, rate) {
  const members = nodes.filter((node) => node.status !== "left"), now = Date.now();
  byId("total-nodes").textContent = `${members.filter((node) => node.phase === "serving").length} of ${members.length}`;
  byId("total-endpoints").textContent = protection ? Object.values(protection).reduce((a, b) => a + b, 0).toLocaleString("en") : "–";
  byId("total-open").textContent = protection ? (protection.open ?? 0).toLocaleString("en") + (protection.unknown ? "+" : "") : "–";
  byId("total-open").className = protection?.open || protection?.unknown ? "bad" : "";

  // The nodes' rates cover only endpoints that they know.
  const unrouted = (errors.find((error) => error.code === "endpoint_unknown")?.per_minute ?? 0) / 60;
  /** @param {"per_s" | "failed_per_s"} key */
  const sum = (key) => nodes.reduce((total, node) => total + (node[key] ?? 0), unrouted);
  samples = samples.filter((sample) => now - sample.time < WINDOW);
  if (hasBaseline) samples.push({ time: now, per_s: sum("per_s"), failed_per_s: sum("failed_per_s") });
  hasBaseline = true;
  for (const [id, key] of /** @type {const} */ ([["total-requests", "per_s"], ["total-errors", "failed_per_s"]])) {
    const points = samples.map((sample) => ({ time: sample.time, value: sample[key] }));
    drawChart(byId(id), points, (value) => value === null ? "–" : `${rate(value)}/s`);
  }
}
