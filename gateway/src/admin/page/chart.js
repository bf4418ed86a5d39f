// Line charts as inline SVG. Coordinates are percentages or scaled, so that text keeps its size at any width.

/** @typedef {{time: number, value: number | null}} Point A null value is a gap. */

/** The time that a chart covers at most, in milliseconds. */
export const WINDOW = 300_000;
const MIN_WINDOW = 60_000;
// Points further apart are not connected: the page was hidden, or the node did not respond.
const MAX_GAP = 10_000;

/**
 * @param {string} name
 * @param {Record<string, string | number>} attributes
 * @param {...(Node | string)} children
 */
function svg(name, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, String(value));
  element.append(...children);
  return element;
}

/**
 * The smallest of 1, 2, 5, 10, 20, … that is at least `value`.
 * @param {number} value
 */
function axisMax(value) {
  const unit = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return unit * ([1, 2, 5].find((step) => step * unit >= value) ?? 10);
}

/**
 * Draws points, oldest first, into a figure that has a caption with a `.value`, and a `div`.
 * @param {Element} figure
 * @param {Point[]} points
 * @param {(value: number | null) => string} format
 */
export function drawChart(figure, points, format) {
  const last = points.at(-1);
  const end = last?.time ?? 0;
  const minutes = Math.ceil(Math.max(end - (points[0]?.time ?? 0), MIN_WINDOW) / 60_000);
  const values = points.flatMap((point) => point.value ?? []);
  const peak = Math.max(0, ...values), max = axisMax(peak);
  const path = points.map(({ time, value }, index) => {
    if (value === null) return "";
    const previous = points[index - 1];
    const position = `${(100 - (end - time) / (minutes * 600)).toFixed(2)} ${(100 - 100 * value / max).toFixed(2)}`;
    // A segment of zero length makes an isolated point visible.
    return previous && previous.value !== null && time - previous.time <= MAX_GAP ? `L${position}` : `M${position}h0`;
  }).join("");
  const current = format(last?.value ?? null);
  const summary = values.length ? `now ${current}, peak ${format(peak)} in the last ${minutes} min` : "no data yet";
  const title = figure.querySelector("figcaption span")?.textContent;
  figure.querySelector(".value")?.replaceChildren(current);
  figure.querySelector("div")?.replaceChildren(svg("svg", { role: "img", "aria-label": `${title}: ${summary}` },
    svg("text", { x: 0, y: "15%" }, format(max)),
    svg("svg", { y: "20%", width: "100%", height: "60%", viewBox: "0 0 100 100", preserveAspectRatio: "none" },
      svg("path", { class: "grid", d: "M0 0H100M0 50H100M0 100H100" }),
      // Closes each connected run along the axis.
      svg("path", { class: "area", d: path.replace(/M(\S+)[^M]*/g, "$&V100H$1Z") }),
      svg("path", { class: "line", d: path })),
    svg("text", { x: 0, y: "98%" }, `${minutes} min ago`),
    svg("text", { x: "100%", y: "98%", "text-anchor": "end" }, "now")));
}
