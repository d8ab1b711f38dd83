// The button that undoes a failed update. It takes the place of the commands that the board advises.

import { orderButton, refusal } from "./orders.js";
import { askRollback } from "./revisions.js";

/** @import { Service } from "./model.js" */
/** @import { Problem } from "./types.js" */

/** The sentence of `Advice::text` in mesh/src/remote/undo.rs. Boards of every release give the advice only in this form. */
const ADVICE =
  /(?:; )?if its last update is the cause, `[^`]* rollback \S+ (\d+)` undoes it(; after a data migration, `[^`]*` [^;]*)?/;

/** A text of the board without its advice to roll back. @param {string} text */
export function withoutAdvice(text) {
  return text.replace(ADVICE, "");
}

/**
 * Null if the problem has no such advice, or if this page may not give orders. Its reader then needs the commands.
 * @param {Problem} problem @param {Service} service
 */
export function undoButton({ text, next }, service) {
  const advice = ADVICE.exec(next) ?? ADVICE.exec(text);
  if (!advice || refusal()) return null;

  const [, revision, withData] = advice;
  const ask = () => askRollback(service, Number(revision), { hasData: withData !== undefined });
  return orderButton("Undo the update", ask, { icon: "restart", kind: "small" });
}
