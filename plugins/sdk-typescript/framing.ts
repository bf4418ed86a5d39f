// Transforms that receive whole lines or server-sent events, wherever the chunks end.

import type { Transform } from './body.ts';
import type { Request } from './http.ts';
import { type Bytes, bytes } from './values.ts';

/** Bounds what a peer can make the plugin hold. It is also the default limit of one chunk's output. */
const MAX_HELD = 1 << 20;
const LF = 10;

/**
 * Adapts a function of one line for `transformBody`. Create one for each body.
 *
 * A line includes its LF or CRLF, which the last may lack. One of more than 1 MiB fails the transform.
 */
export function lines(transform: (line: Uint8Array, request: Request) => Bytes | Promise<Bytes>): Transform {
  const held = new ByteBuffer();
  return async ({ data, end }, request) => {
    const output: Bytes[] = [];
    let start = 0;
    for (let stop; (stop = data.indexOf(LF, start) + 1); start = stop) {
      let line: Uint8Array = new Uint8Array(data.buffer, data.byteOffset + start, stop - start);
      if (held.length) line = held.append(line).take();
      checkSize(line.length, 'a line');
      const result = transform(line, request);
      // An `await` costs more than most transforms of a line.
      output.push(result instanceof Promise ? await result : result);
    }
    checkSize(held.append(data.subarray(start)).length, 'a line');
    if (end && held.length) output.push(await transform(held.take(), request));
    return join(output);
  };
}

/**
 * Adapts a function of one server-sent event for `transformBody`. Create one for each body.
 *
 * The function also receives blocks of comments, and a last event that lacks its blank line. CR and CRLF become LF.
 * An event of more than 2^20 characters fails the transform.
 */
export function events(
  transform: (event: Event, request: Request) => Event | Bytes | Promise<Event | Bytes>,
): Transform {
  const decoder = new TextDecoder();
  let held = '';
  let followsCr = false;
  return async ({ data, end }, request) => {
    const text = decoder.decode(data, { stream: !end });
    let searched = held.length - 1;
    // A CR ends its line at once, because waiting for an LF would delay the event.
    held += normalizeNewlines(followsCr && text[0] === '\n' ? text.slice(1) : text);
    if (text) followsCr = text.endsWith('\r');
    const output: Bytes[] = [];
    for (; held; searched = 0) {
      const ending = held[0] === '\n' ? '\n' : '\n\n';
      const found = held.indexOf(ending, searched);
      const size = found < 0 ? held.length : found + ending.length;
      checkSize(size, 'a server-sent event');
      if (found < 0 && !end) break;
      let result = ending === '\n' ? ending : transform(new Event(held.slice(0, size)), request);
      if (result instanceof Promise) result = await result;
      output.push(result instanceof Event ? result.toString() : result);
      held = held.slice(size);
    }
    return join(output);
  };
}

/** A server-sent event (HTML Standard, section 9.2.6). */
export class Event {
  private text: string;
  /** Where the data starts if it is only the last line, as in most events, or else 0. Those need no parsing. */
  private dataStart: number;

  constructor(text: string) {
    this.text = text;
    const at = text.indexOf('data');
    const isLine = (at === 0 || text[at - 1] === '\n') && text[at + 4] === ':' && text[at + 5] === ' ';
    const isLast = text.indexOf('\n', at) === text.length - 2 && text[text.length - 1] === '\n';
    this.dataStart = isLine && isLast ? at + 6 : 0;
  }

  /** The last value of a field, such as `event` or `id`. */
  field(name: string): string | undefined {
    return this.text.includes(name) ? this.values(name).pop() : undefined;
  }

  /** The values of all `data` fields, joined with LF. */
  get data(): string | undefined {
    if (this.dataStart) return this.text.slice(this.dataStart, -2);
    const values = this.values('data');
    return values.length ? values.join('\n') : undefined;
  }

  /** Replaces the data, which may have several lines. Other fields and comments stay. */
  setData(data: string): void {
    if (this.dataStart && !data.includes('\n') && !data.includes('\r')) {
      this.text = `${this.text.slice(0, this.dataStart)}${data}\n\n`;
      return;
    }
    this.dataStart = 0;
    const fields = this.text.split('\n').filter((line) => line && !isField(line, 'data'));
    fields.push(`data: ${normalizeNewlines(data).replaceAll('\n', '\ndata: ')}`);
    // Clients discard a truncated event, so it must not become complete.
    this.text = fields.join('\n') + (this.text.endsWith('\n\n') ? '\n\n' : '\n');
  }

  toString(): string {
    return this.text;
  }

  private values(name: string): string[] {
    const fields = this.text.split('\n').filter((line) => line && isField(line, name));
    return fields.map((line) => line.slice(name.length + (line[name.length + 1] === ' ' ? 2 : 1)));
  }
}

const isField = (line: string, name: string) => line === name || (line[name.length] === ':' && line.startsWith(name));

const normalizeNewlines = (text: string) =>
  text.includes('\r') ? text.replaceAll('\r\n', '\n').replaceAll('\r', '\n') : text;

function checkSize(size: number, unit: string): void {
  if (size > MAX_HELD) throw new RangeError(`${unit} exceeds 1 MiB; transform this body by chunk`);
}

function join(parts: Bytes[]): Bytes {
  if (parts.every((part) => typeof part === 'string')) return parts.join('');
  return parts.reduce((buffer, part) => buffer.append(bytes(part)), new ByteBuffer()).take();
}

/** Grows by doubling, so that many small parts take linear time. */
class ByteBuffer {
  length = 0;
  private data = new Uint8Array();

  append(part: Uint8Array): this {
    const length = this.length + part.length;
    if (length > this.data.length) {
      const grown = new Uint8Array(2 * length);
      grown.set(this.data);
      this.data = grown;
    }
    this.data.set(part, this.length);
    this.length = length;
    return this;
  }

  take(): Uint8Array {
    const taken = this.data.subarray(0, this.length);
    this.data = new Uint8Array();
    this.length = 0;
    return taken;
  }
}
