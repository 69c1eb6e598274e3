import typescript from "typescript-eslint";

export default [
  { ignores: ["build", "dist", "src/generated"] },
  ...typescript.configs.strict,
  { rules: { eqeqeq: "error" } },
  {
    files: ["src/**"],
    languageOptions: { parserOptions: { projectService: true } },
    rules: {
      // An unhandled rejection ends the application's process.
      "@typescript-eslint/no-floating-promises": "error",
      "@typescript-eslint/no-misused-promises": "error",
      "max-lines-per-function": ["error", { max: 80 }],
    },
  },
];
