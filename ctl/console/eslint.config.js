import js from "@eslint/js";

const HTML_PARSERS = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "createContextualFragment"];

export default [
  js.configs.recommended,
  {
    rules: {
      // The type checker knows which names exist.
      "no-undef": "off",
      eqeqeq: "error",
      "no-eval": "error",
      "no-new-func": "error",
      "no-var": "error",
      "prefer-const": "error",
      "max-lines-per-function": ["error", { max: 80 }],
      "no-restricted-properties": [
        "error",
        ...HTML_PARSERS.map((property) => ({
          property,
          message: "Build elements with ui/dom.js, so that data stays text.",
        })),
        { object: "document", property: "cookie", message: "Cookies are shared with all other ports of this machine." },
      ],
    },
  },
  // A group of tests is one function.
  { files: ["tests/**"], rules: { "max-lines-per-function": "off" } },
];
