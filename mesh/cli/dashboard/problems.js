// What is wrong or worth knowing, each with its next step.

import { h } from "./dom.js";
import { icon } from "./icons.js";
import { isAboutBoard } from "./model.js";
import { undoButton, withoutAdvice } from "./undo.js";
import { prose, unseen } from "./widgets.js";

/** @import { Mesh } from "./model.js" */
/** @import { Problem } from "./types.js" */

const OPEN_MAX = 4;

/**
 * Problems beyond the first few are folded, and so are notes if there are many entries.
 * @param {Mesh} mesh @param {(problem: Problem) => boolean} [isWanted]
 */
export function problemList(mesh, isWanted = () => true) {
  const all = [
    ...mesh.problems.filter(isWanted).map((it) => entry(mesh, it, true)),
    ...mesh.notices.filter(isWanted).map((it) => entry(mesh, it, false)),
  ];
  if (all.length === 0) return null;
  const rest = all.slice(OPEN_MAX);
  const more = rest.length > 0 && h("details", h("summary", `${rest.length} more`), h("ul", rest));
  return h("div.problems", h("ul", { "aria-label": "Problems and notes" }, all.slice(0, OPEN_MAX)), more);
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
