// Rendering of a request or response: its headers, and its body by content type. Data is only inserted as textContent.

import { el } from "/base.js";

// Maximum body bytes to render. More would slow the page down.
const MAX_RENDERED_BYTES = 512 * 1024;

// The request headers that Piko adds, or completes for a load balancer.
const PROXY_HEADER = /^(x-forwarded-.*|x-piko-.*|forwarded|x-real-ip|x-request-id)$/;

let imageUrl = null;
// Whether the proxy headers are unfolded. The choice outlasts the selected request.
let areProxyHeadersOpen = false;

/** Frees the most recently displayed image. */
export function releaseImage() {
  if (imageUrl) URL.revokeObjectURL(imageUrl);
  imageUrl = null;
}

export const bytes = (n) => n < 1024 ? `${n} B` : n < 1048576 ? `${(n / 1024).toFixed(1)} KiB` : `${(n / 1048576).toFixed(1)} MiB`;

/** A table of names and values. */
const pairs = (rows, className = "") =>
  el("table", { class: className }, el("tbody", {}, ...rows.map(([name, value]) => el("tr", {}, el("td", {}, name), el("td", {}, value)))));

/** Renders the decoded query parameters of a path. */
export function parameters(path) {
  const rows = path.includes("?") ? [...new URLSearchParams(path.slice(path.indexOf("?")))] : [];
  return rows.length > 0 ? [el("h3", {}, "Parameters"), pairs(rows)] : [];
}

/** Renders the headers and body of a request or response. `load` fetches the raw body. */
export async function side(one, name, load) {
  const message = one[name];
  const rows = [...message.headers, ...(message.trailers ?? []).map(([key, value]) => [`${key} (trailer)`, value])];
  const title = name === "request" ? "Request" : "Response";
  const missing = message.incomplete ? ", incomplete" : message.cut ? `, truncated to ${bytes(message.kept)}` : "";
  const size = message.size === 0 ? (message.cut ? "body not read" : "no body") : bytes(message.size) + missing;
  const shown = [el("h3", {}, `${title} (${size})`)];
  if (name === "request") shown.push(...requestHeaders(rows));
  else shown.push(pairs(rows));
  if (message.kept > 0) shown.push(...await body(one, name, load));
  return shown;
}

/** Renders the client's headers, and folds those of the proxy, which would outnumber them. */
function requestHeaders(rows) {
  const added = rows.filter(([name]) => PROXY_HEADER.test(name));
  const own = pairs(rows.filter(([name]) => !PROXY_HEADER.test(name)));
  if (added.length === 0) return [own];
  const title = `${added.length} proxy ${added.length === 1 ? "header" : "headers"}`;
  const folded = el("details", {}, el("summary", {}, title), pairs(added));
  folded.open = areProxyHeadersOpen;
  folded.addEventListener("toggle", () => { areProxyHeadersOpen = folded.open; });
  return [own, folded];
}

async function body(one, name, load) {
  const message = one[name];
  const header = (wanted) => message.headers.find(([key]) => key === wanted)?.[1] ?? "";
  // The agent has already decoded the messages.
  if (one.kind === "websocket") return [el("pre", { tabindex: 0 }, message.text)];
  const type = header("content-type").split(";")[0].trim().toLowerCase();
  const charset = /charset="?([^";\s]+)/i.exec(header("content-type"))?.[1];
  let data, decodeError = "";
  try {
    // The browser decompresses the body.
    data = new Uint8Array(await load(name));
  } catch {
    data = raw(message);
    decodeError = message.unpacked ? "" : `compressed (${header("content-encoding")}) and could not be decoded`;
  }
  const more = data.length > MAX_RENDERED_BYTES ? `showing the first ${bytes(MAX_RENDERED_BYTES)} of ${bytes(data.length)}` : "";
  data = data.subarray(0, MAX_RENDERED_BYTES);
  const notes = [decodeError, more].filter(Boolean).map((note) => el("p", { class: "hint" }, note));
  if (one.kind === "tcp") return [...notes, el("pre", { tabindex: 0 }, hex(data))];
  if (type.startsWith("image/") && !decodeError) {
    imageUrl = URL.createObjectURL(new Blob([data], { type }));
    return [...notes, el("img", { src: imageUrl, alt: `${name} body, ${type}` })];
  }
  const boundary = /boundary="?([^";]+)/i.exec(header("content-type"))?.[1];
  if (type === "multipart/form-data" && boundary && !decodeError) {
    const rows = parts(data, boundary).map(([head, value]) => [head, el("pre", { tabindex: 0 }, decoded(value, true) ?? hex(value))]);
    return [...notes, pairs(rows, "body")];
  }
  const text = decodeError ? null : decoded(data, message.cut || more !== "", charset);
  if (text === null) return [...notes, el("pre", { tabindex: 0 }, hex(data))];
  if (type === "application/x-www-form-urlencoded") {
    return [...notes, pairs([...new URLSearchParams(text)], "body")];
  }
  return [...notes, el("pre", { tabindex: 0 }, type.includes("json") ? pretty(text) : text)];
}

/** Returns the headers and value of each recorded part of a multipart form (RFC 7578). */
function parts(data, boundary) {
  // One character per byte, so that text offsets equal byte offsets.
  const text = new TextDecoder("latin1").decode(data);
  const found = [];
  for (let at = text.indexOf(`--${boundary}\r\n`); at >= 0;) {
    const head = at + boundary.length + 4;
    const value = text.indexOf("\r\n\r\n", head) + 4;
    if (value < 4) break;
    const end = text.indexOf(`\r\n--${boundary}`, value - 2);
    found.push([decoded(data.subarray(head, value - 4), false) ?? "", data.subarray(value, end < 0 ? data.length : end)]);
    at = end < 0 || text.startsWith("--", end + boundary.length + 4) ? -1 : end + 2;
  }
  return found;
}

const raw = (message) => message.base64 === undefined
  ? new TextEncoder().encode(message.text)
  : Uint8Array.from(atob(message.base64), (char) => char.charCodeAt(0));

/** Decodes text, or returns null for binary data. Truncated data may end in the middle of a character. */
function decoded(data, truncated, charset = "utf-8") {
  try {
    const text = new TextDecoder(charset, { fatal: true }).decode(data, { stream: truncated });
    return /[\x00-\x08\x0e-\x1f]/.test(text) ? null : text;
  } catch { return null; }
}

/** Indents JSON, preserving key order and numbers, which JavaScript would round to 16 digits. */
function pretty(text) {
  try { JSON.parse(text); } catch { return text; }
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, 40))}`;
  return text.replace(/"(?:[^"\\]+|\\.)*"|[{[]\s*[}\]]|[{}[\],:]|\s+/g, (part) => {
    switch (part[0]) {
      // Unnecessary escapes are decoded for readability.
      case '"': return JSON.stringify(JSON.parse(part));
      case "{": case "[": return part.length > 1 ? part[0] + part.at(-1) : (depth += 1, part + line());
      case "}": case "]": depth -= 1; return line() + part;
      case ",": return part + line();
      case ":": return ": ";
      default: return "";
    }
  });
}

function hex(data) {
  const lines = [];
  for (let at = 0; at < data.length && at < 16384; at += 16) {
    const part = [...data.subarray(at, at + 16)];
    const chars = part.map((byte) => byte > 31 && byte < 127 ? String.fromCharCode(byte) : ".").join("");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${part.map((byte) => byte.toString(16).padStart(2, "0")).join(" ").padEnd(48)} ${chars}`);
  }
  return lines.join("\n") + (data.length > 16384 ? "\n…" : "");
}
