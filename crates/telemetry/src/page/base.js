// Helpers shared by the built-in pages. Text is set through textContent, so external data is never parsed as markup.

export const $ = (id) => document.getElementById(id);

/** Escapes the bidirectional controls, which would reverse the text after them. The logs write them in the same form. */
export const escapeBidi = (text) => text.replace(/\p{Bidi_Control}/gu, (char) => `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** An element: `el("td", {class: "a"}, "text", child)`. Its texts pass through `escapeBidi`. */
export function el(name, attributes = {}, ...children) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) made.addEventListener(key.slice(2), value);
    else made.setAttribute(key, value);
  }
  for (const child of children) {
    if (child !== null) made.append(typeof child === "string" ? escapeBidi(child) : child);
  }
  return made;
}

export function say(words) {
  $("toast").textContent = escapeBidi(words);
  clearTimeout(say.timer);
  say.timer = setTimeout(() => { $("toast").textContent = ""; }, 4000);
}

/**
 * Renders `all` into `list`, in order. Existing rows keep their element, which preserves focus, selection and a click
 * in progress. `make` creates an element and `write` updates it.
 */
export function fill(list, all, key, make, write) {
  const names = new Set(all.map((one) => String(key(one))));
  const rows = new Map();
  for (const row of [...list.children]) {
    if (names.has(row.dataset.key) && !rows.has(row.dataset.key)) rows.set(row.dataset.key, row);
    else row.remove();
  }
  all.forEach((one, at) => {
    const name = String(key(one)), row = rows.get(name) ?? make(one);
    rows.delete(name);
    row.dataset.key = name;
    write(row, one);
    if (list.children[at] !== row) list.insertBefore(row, list.children[at] ?? null);
  });
}

// Time until which a click may be in progress. Moving rows before then could misdirect or lose the click.
let aimed = 0;
const aims = (ms) => () => { aimed = performance.now() + ms; };
addEventListener("pointermove", aims(300), true);
addEventListener("pointerdown", aims(1000), true);
// On touch screens, the click event fires slightly later.
addEventListener("pointerup", aims(50), true);

/** Waits up to one second for a click in progress to finish. */
export async function still() {
  for (const end = performance.now() + 1000; performance.now() < Math.min(aimed, end);) {
    await new Promise((done) => setTimeout(done, 20));
  }
}
