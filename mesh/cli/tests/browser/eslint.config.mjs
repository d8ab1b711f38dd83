// The lints of all JavaScript. `.ci/lint-scripts` runs them in the root of the repository.

import { tool } from "./tools.mjs";

const globals = tool("globals");

export default [
  tool("@eslint/js").configs.recommended,
  {
    rules: {
      eqeqeq: ["error", "always", { null: "ignore" }],
      "max-lines": ["error", 800],
      "max-lines-per-function": ["error", 70],
      "no-eval": "error",
      "no-implied-eval": "error",
      "no-new-func": "error",
      "no-var": "error",
      "prefer-const": "error",
    },
  },
  {
    files: ["mesh/cli/dashboard/**"],
    languageOptions: { globals: globals.browser },
    rules: {
      // Names, logs and files come from others. They stay text as long as nothing parses a string as HTML.
      "no-restricted-properties": [
        "error",
        ...["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "createContextualFragment", "srcdoc"].map(
          (property) => ({ property, message: "Build elements, and give them text." }),
        ),
        { object: "document", property: "write" },
      ],
    },
  },
  {
    // Some of their functions run in the page.
    files: ["mesh/cli/tests/browser/**"],
    languageOptions: { globals: { ...globals.node, ...globals.browser } },
  },
];
