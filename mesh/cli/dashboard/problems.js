// What is wrong or worth knowing, each with its next step.

import { h } from "./dom.js";
import { count } from "./format.js";
import { icon } from "./icons.js";
import { isAboutBoard } from "./model.js";
import { undoButton, withoutAdvice } from "./undo.js";
import { prose, unseen } from "./widgets.js";

/** @import { Mesh } from "./model.js" */
/** @import { Problem } from "./types.js" */

const OPEN_MAX = 4;

/**
 * Entries beyond the first `openMax` are folded. Problems come before notes.
 * @param {Mesh} mesh @param {(problem: Problem) => boolean} [isWanted] @param {number} [openMax]
 */
export function problemList(mesh, isWanted = () => true, openMax = OPEN_MAX) {
  const all = [
    ...mesh.problems.filter(isWanted).map((it) => entry(mesh, it, true)),
    ...mesh.notices.filter(isWanted).map((it) => entry(mesh, it, false)),
  ];
  if (all.length === 0) return null;

  const [open, rest] = [all.slice(0, openMax), all.slice(openMax)];
  const summary = open.length > 0 ? `${rest.length} more` : count(rest.length, "note");
  return h(
    "div.problems",
    open.length > 0 && h("ul", { "aria-label": "Problems and notes" }, open),
    rest.length > 0 && h("details", h("summary", summary), h("ul", rest)),
  );
}

/** @param {Mesh} mesh @param {Problem} problem @param {boolean} isWrong */
function entry(mesh, problem, isWrong) {
  const { code, subject } = problem;
  const board = mesh.boards.find((it) => isAboutBoard(problem, it));
  const service = mesh.services.find((it) => it.instances.some(({ instance }) => instance === subject));
  const failing = code === "service-failing" && service && `${service.href}/logs`;
  const href = code === "update-halted" ? "#/rollouts" : (code.startsWith("board-") ? board : (service ?? board))?.href;
  const name = href ? h("a", { href }, subject) : h("strong", subject);

  // A button replaces the command that does the same.
  const undo = failing && undoButton(problem, service);
  const [text, advice] = [problem.text, problem.next].map((it) => (undo ? withoutAdvice(it) : it));
  const next = failing && /^`[^`]* logs \S+`$/.test(advice) ? "" : advice;

  return h(
    "li.problem",
    { key: `${code} ${subject}`, class: isWrong ? "bad" : "off" },
    icon(isWrong ? "bad" : "note"),
    h(
      "div",
      h("p", unseen(isWrong ? "Problem: " : "Note: "), name, ": ", prose(text)),
      next && h("p.next", h("span", "Next step"), h("span", prose(next))),
    ),
    failing && h("div.actions", h("a.button.small", { href: failing }, icon("logs"), "Show logs"), undo),
  );
}
