// Gets a token, from the link of `hedgerow dashboard` or from the user, and follows the mesh with it.

import { ApiError, hasToken, messageOf, request, setToken } from "./api.js";
import { closeDialog } from "./dialog.js";
import { h } from "./dom.js";
import { dropDrafts } from "./editor.js";
import { dropFileDraft } from "./file-editor.js";
import { capital } from "./format.js";
import { follow } from "./live.js";
import { forget, redraw, store } from "./store.js";
import { bind, callout, field, prose } from "./widgets.js";

const RETRY_MS = 3000;
const form = { token: "", error: "", isBusy: true };
let connection = new AbortController();

/** Logs in with the code in the address, or with the stored token. */
export async function start() {
  const code = /^#login=(.+)$/.exec(location.hash)?.[1];
  if (code) {
    history.replaceState(null, "", "#/");
    try {
      setToken((await request("/v1/login", { method: "POST", body: { code } })).token);
    } catch (error) {
      form.error = messageOf(error);
    }
  }
  if (hasToken()) return connect();
  form.isBusy = false;
  redraw();
}

/** @param {string} [reason] */
export function logOut(reason = "") {
  // A token that has expired must not cost the typed text.
  if (!reason) {
    dropDrafts();
    dropFileDraft();
  }
  connection.abort();
  setToken("");
  forget();
  Object.assign(form, { error: reason, isBusy: false });
  closeDialog();
}

async function connect() {
  connection.abort();
  const { signal } = (connection = new AbortController());
  try {
    store.session = await request("/v1/session");
    Object.assign(form, { token: "", error: "", isBusy: false });
    redraw();
    await follow(signal);
  } catch (error) {
    if (error instanceof ApiError && error.status === 401) return logOut(form.error || error.message);
    Object.assign(form, { error: messageOf(error), isBusy: false });
    setTimeout(() => signal.aborted || connect(), RETRY_MS);
    redraw();
  }
}

export function loginView() {
  const logo = h("img", { src: "icon.svg", alt: "", width: 44, height: 44 });
  if (form.isBusy) return h("main.login", { "aria-busy": "true" }, logo, h("h1.unseen", "Logging in"));
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    form.error = "";
    setToken(form.token.trim());
    connect();
  };
  const props = { type: "password", required: true, autocomplete: "current-password", pattern: "\\s*[!-~]+\\s*" };
  return h(
    "main.login",
    h(
      "form.card.stack",
      { onsubmit },
      logo,
      h("h1", "Log in to Hedgerow"),
      h("p.muted", prose("Open the link that `hedgerow dashboard` prints, or paste a token.")),
      form.error && callout("bad", prose(capital(form.error))),
      field("Token", h("input", { ...props, ...bind(form, "token") }), prose("`hedgerow token new` makes one.")),
      h("button.button.primary", { type: "submit" }, "Log in"),
    ),
  );
}
