// Requests and event streams of the API, with the token of this browser.

const TOKEN_KEY = "hedgerow-token";
const READ_MS_MAX = 30_000;

/** An answer that is an error, or no answer. */
export class ApiError extends Error {
  /** @param {string} code @param {string} message @param {number} [status] */
  constructor(code, message, status = 0) {
    super(message);
    this.code = code;
    this.status = status;
  }
}

/** @typedef {{method?: string, body?: unknown, signal?: AbortSignal}} Options */

let token = storage()?.getItem(TOKEN_KEY) ?? "";

export const hasToken = () => token !== "";

/** @param {string} value Empty: forget the token. */
export function setToken(value) {
  token = value;
  if (value) storage()?.setItem(TOKEN_KEY, value);
  else storage()?.removeItem(TOKEN_KEY);
}

/**
 * A tag for templates that escapes each value.
 * @param {TemplateStringsArray} parts @param {(string | number)[]} values
 */
export function url(parts, ...values) {
  return String.raw({ raw: parts }, ...values.map(encodeURIComponent));
}

/** @param {unknown} error */
export function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}

/** @param {string} path @param {Options} [options] @returns {Promise<any>} */
export async function request(path, options = {}) {
  const response = await send(path, "application/json", { signal: AbortSignal.timeout(READ_MS_MAX), ...options });
  return response.json();
}

/**
 * Saves the answer to a POST as a file. A plain link cannot send a token, so the browser first collects all of it.
 * @param {string} path @param {object} body @param {string} name
 */
export async function download(path, body, name) {
  const response = await send(path, "application/octet-stream", { method: "POST", body });
  const content = await response.blob().catch(() => {
    throw new ApiError("unreachable", "the download was interrupted");
  });
  const href = URL.createObjectURL(content);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), READ_MS_MAX);
}

/**
 * Reads server-sent events until the stream ends. A plain JSON answer counts as one event `done`.
 * `EventSource` cannot send a token, so this uses `fetch`.
 * @param {string} path @param {Options} options @param {(name: string, data: any) => void} receive
 */
export async function stream(path, options, receive) {
  const response = await send(path, "text/event-stream, application/json", options);
  if (!response.body || !response.headers.get("content-type")?.startsWith("text/event-stream")) {
    return receive("done", await response.json());
  }
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await reader.read().catch(unreachable);
    if (done) return;
    const blocks = (rest + value).split("\n\n");
    rest = blocks.pop() ?? "";
    for (const block of blocks) {
      const lines = block.split("\n");
      const field = (/** @type {string} */ name) =>
        lines.filter((line) => line.startsWith(name)).map((line) => line.slice(name.length).trim());
      const data = field("data:").join("\n");
      if (data) receive(field("event:")[0] ?? "message", JSON.parse(data));
    }
  }
}

/** @param {string} path @param {string} accept @param {Options} options */
async function send(path, accept, { method = "GET", body, signal }) {
  const headers = new Headers({ accept });
  if (token) headers.set("authorization", `Bearer ${token}`);
  if (body !== undefined) headers.set("content-type", "application/json");
  // A relative address also works behind a proxy that serves the page below a prefix.
  const init = { method, headers, signal, body: JSON.stringify(body) };
  const response = await fetch(`.${path}`, { ...init, cache: "no-store" }).catch(unreachable);
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  const message = problem.message ?? `the server answered with status ${response.status}`;
  throw new ApiError(problem.code ?? "http", message, response.status);
}

/** @returns {never} */
function unreachable() {
  throw new ApiError("unreachable", "the server of this page does not answer");
}

function storage() {
  try {
    return localStorage;
  } catch {
    return null;
  }
}
