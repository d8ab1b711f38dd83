// The dialog in which a file is pasted or edited, checked and run.

import { messageOf, request, url } from "./api.js";
import { closeDialog, openDialog } from "./dialog.js";
import { h } from "./dom.js";
import { consent, give, orderButton, progress, submitButton } from "./orders.js";
import { redraw, store } from "./store.js";
import { bind, button, callout, facts, field, loading, options, prose } from "./widgets.js";

/** @import { Dialog } from "./dialog.js" */
/** @import { Order } from "./orders.js" */
/** @import { Preview } from "./types.js" */

/**
 * @typedef {{name: string, kind: string, file: string, env: string, options: string, setAside: boolean,
 *   replaces?: number}} Draft
 */

const ROWS_MIN = 14;
const PLAIN = { spellcheck: "false", autocapitalize: "off", autocomplete: "off" };
/** More than the server takes. So it refuses a file that is cut here, and says its limit. */
const READ_BYTES_MAX = 8 << 20;
/** @type {Record<string, {label: string, example: string}>} */
const KINDS = {
  compose: {
    label: "Compose file",
    example: 'services:\n  web:\n    image: nginx:alpine\n    ports:\n      - "8080:80"',
  },
  service: { label: "Service file", example: 'name = "clock"\ncommand = ["sh", "-c", "while date; do sleep 5; done"]' },
};

/** @returns {Draft} */
const blank = () => ({ name: "", kind: "compose", file: "", env: "", options: "", setAside: false });
/** It outlives its dialog, so that a slip of the Escape key loses nothing. */
let unsent = blank();
/** The same for the last edit. It is dropped if the file has changed in the mesh. */
let edited = { draft: blank(), original: "" };

/** Drafts may have secrets, so they end with the session. */
export function dropDrafts() {
  unsent = blank();
  edited = { draft: blank(), original: "" };
}

/** @param {string} label */
export function runButton(label) {
  const run = () => openDialog(editor(unsent, true));
  return orderButton(label, run, { icon: "plus", kind: "primary" });
}

/** Opens the real text of a service, with its secrets. @param {string} name */
export async function edit(name) {
  let error = "";
  /** @type {Dialog} */
  const dialog = {
    title: `Edit ${name}`,
    isWide: true,
    body: () => (error ? callout("bad", prose(error)) : loading()),
    buttons: () => button("Cancel", closeDialog),
  };
  openDialog(dialog);
  try {
    const source = await request(url`/v1/services/${name}/source`, { method: "POST", body: {} });
    const original = JSON.stringify([name, source]);
    const { kind, file, env, replaces } = source;
    const draft = { ...blank(), name, kind, file, env, replaces, options: source.options.join("\n") };
    if (edited.original !== original) edited = { draft, original };
    Object.assign(dialog, editor(edited.draft, false, dialog));
  } catch (failure) {
    error = messageOf(failure);
  }
  redraw();
}

/**
 * @param {Draft} draft
 * @param {boolean} isNew
 * @param {Dialog} [host] The open dialog that takes over the result.
 * @returns {Dialog}
 */
function editor(draft, isNew, host) {
  // Consent counts only while its box is in sight.
  draft.setAside = false;
  /** @type {Order | null} */
  let order = null;
  let href = "";
  /** @type {Preview | undefined} */
  let preview;
  let replaced = "";
  /** The answer about the data of a removed service. It counts only for the text that has caused the question. */
  const removed = { resume: true, askedFor: "" };
  let sent = "";
  const subject = () => JSON.stringify([draft.name, draft.file]);
  const isAsked = () => removed.askedFor === subject();
  const send = (/** @type {boolean} */ isCheck) => {
    if (order?.tone === "busy" || href) return;
    if (isNew && /^name *= *["']/m.test(draft.file) && !/^(services|include):/m.test(draft.file)) draft.kind = "service";
    const { name } = draft;
    const data = isAsked() ? (removed.resume ? "resume" : "fresh") : "ask";
    const body = { ...bodyOf(draft), dry_run: isCheck, data };
    sent = subject();
    preview = undefined;
    const then = (/** @type {{service?: string, preview?: Preview}} */ answer) => {
      preview = answer.preview;
      if (isCheck) return;
      const service = answer.service ?? name;
      href = service ? url`#/services/${service}` : "#/services";
      if (draft === unsent) unsent = blank();
    };
    const target = isNew ? { path: "/v1/services" } : { path: url`/v1/services/${name}`, method: "PUT" };
    const title = `${isCheck ? "Checking" : "Running"} ${name || "the file"}`;
    order = give({ ...target, title, body, then }, host ?? dialog);
  };

  const focus = (/** @type {HTMLElement} */ element) => element.focus();
  /** @type {Dialog} */
  const dialog = {
    title: isNew ? "Run a service" : `Edit ${draft.name}`,
    isWide: true,
    body: () => {
      const isBusy = order?.tone === "busy";
      // The order itself makes a service of this name.
      if (isNew && !isBusy) replaced = href ? "" : takenName(draft);
      if (order?.code === "data-set-aside") removed.askedFor = sent;
      const box = h("input", { type: "checkbox", ...bind(removed, "resume") });
      const resume = isAsked() && h("label.check", box, "Continue with the data of the removed service");
      return [
        !href && h("fieldset.stack", { disabled: isBusy }, fields(draft, isNew)),
        replaced && callout("warn", h("strong", replaced), " is in the mesh already. This file replaces its file."),
        order && progress(order, !href && [resume, consent(order, draft), preview && previewOf(preview)]),
      ];
    },
    buttons: () => [
      button(order ? "Close" : "Cancel", closeDialog),
      !href && button("Check", () => send(true)),
      href
        ? h("a.button.primary", { href, onclick: closeDialog, mounted: focus }, "Open service")
        : submitButton(replaced ? "Replace" : "Run", order),
    ],
    submit: () => send(false),
  };
  return dialog;
}

/** The fields of a request that come from the draft. @param {Draft} draft */
function bodyOf(draft) {
  const { name, kind, file, env, setAside, replaces } = draft;
  const isCompose = kind === "compose";
  return {
    name: (isCompose && name) || undefined,
    kind,
    file,
    env: isCompose ? env : undefined,
    options: draft.options.split(/\n|\s+(?=--)/).flatMap((it) => it.trim() || []),
    replaces,
    set_aside: setAside,
  };
}

/** The name that the draft gives, if a service has it. @param {Draft} draft */
function takenName({ name, kind, file }) {
  const given = (kind === "compose" && name) || /^name *[:=] *["']?([\w.-]+)/m.exec(file)?.[1];
  return store.status?.workloads.find((it) => it.instance === given)?.instance ?? "";
}

/** @param {Draft} draft @param {boolean} isNew */
function fields(draft, isNew) {
  const { label, example } = KINDS[draft.kind] ?? KINDS.compose;
  const isCompose = draft.kind === "compose";
  const kinds = options([
    ["compose", "Compose (YAML)"],
    ["service", "Process (TOML)"],
  ]);
  const env = h("textarea.mono", { rows: 4, placeholder: "PASSWORD=…", ...PLAIN, ...bind(draft, "env") });
  const flags = h("textarea.mono", { rows: 2, placeholder: "--local=/srv/media", ...PLAIN, ...bind(draft, "options") });
  return [
    isNew &&
      h(
        "div.fields",
        isCompose && field("Name", h("input", { placeholder: "As in the file", ...PLAIN, ...bind(draft, "name") })),
        field("Format", h("select", bind(draft, "kind"), kinds)),
      ),
    h(
      "div.field",
      h(
        "div.spread",
        h("label", { for: "file" }, label),
        button("Open a file", () => pick(draft), { kind: "small quiet" }),
      ),
      textEditor(draft, { id: "file", required: true, placeholder: example }, !isNew),
    ),
    isCompose && h("details", h("summary", "Variables"), field("Content of .env", env)),
    h("details", h("summary", "Options"), field("Options of hedgerow run, one in each line", flags)),
  ];
}

/**
 * A text area with line numbers.
 * @param {{file: string}} draft @param {import("./dom.js").Props} props
 * @param {boolean} takesFocus For a text that arrives after its dialog has opened.
 */
export function textEditor(draft, props, takesFocus) {
  const lines = draft.file.split("\n").length;
  const mounted = (/** @type {HTMLTextAreaElement} */ element) => {
    if (!takesFocus) return;
    element.setSelectionRange(0, 0);
    element.focus();
  };
  const rows = Math.max(lines + 1, ROWS_MIN);
  const numbers = Array.from({ length: lines }, (_, index) => index + 1).join("\n");
  return h(
    "div.editor",
    h("div.gutter", { "aria-hidden": "true" }, numbers),
    h("textarea", { ...props, rows, wrap: "off", mounted, ...PLAIN, ...bind(draft, "file") }),
  );
}

/** What a run would do. @param {Preview} preview */
function previewOf({ containers, program, ports, paths, set_aside: setAside }) {
  /** @type {[string, string[]][]} */
  const parts = [
    ["Program", program ? [program] : []],
    ["Containers", containers.map((it) => `${it.name}: \`${it.image}\``)],
    ["Ports", ports.map((it) => `${it.port}/${it.protocol} on ${it.address ?? "every board"}`)],
    ["Paths", paths.map((it) => it.about)],
    ["Set aside", setAside],
  ];
  return facts(parts.map(([title, lines]) => lines.length > 0 && [title, lines.map((it) => h("p", prose(it)))]));
}

/** @param {Draft} draft */
function pick(draft) {
  const input = Object.assign(document.createElement("input"), { type: "file", accept: ".yaml,.yml,.toml" });
  input.addEventListener("change", async () => {
    const file = input.files?.[0];
    if (!file) return;
    draft.file = await file.slice(0, READ_BYTES_MAX).text();
    draft.kind = file.name.endsWith(".toml") ? "service" : "compose";
    redraw();
  });
  input.click();
}
