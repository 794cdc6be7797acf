// Lints all TypeScript and JavaScript. `cargo xtask test --ci` runs it from the repository's root.

import js from "@eslint/js";
import { defineConfig, globalIgnores } from "eslint/config";
import typescript from "typescript-eslint";

/** The folders of the console's pages. Each may import only those after it. */
const LAYERS = ["pages", "ui", "state", "api", "lib"];

export default defineConfig(
  globalIgnores(["**/target/"]),
  js.configs.recommended,
  typescript.configs.recommendedTypeChecked,
  {
    linterOptions: { reportUnusedDisableDirectives: "error" },
    languageOptions: {
      parserOptions: {
        project: ["sdk/ts/tsconfig.json", "console/tsconfig.json"],
        tsconfigRootDir: process.cwd(),
      },
    },
    rules: {
      eqeqeq: "error",
      "max-lines": ["error", 800],
      "max-lines-per-function": ["error", 70],
      // The compiler checks names, in JavaScript too.
      "no-undef": "off",
      "@typescript-eslint/no-floating-promises": [
        "error",
        { allowForKnownSafeCalls: [{ from: "package", package: "node:test", name: "test" }] },
      ],
    },
  },
  LAYERS.slice(1).map((layer, above) => ({
    files: [`console/web/${layer}/**`],
    rules: {
      "no-restricted-imports": [
        "error",
        { patterns: LAYERS.slice(0, above + 1).map((it) => `../${it}/*`) },
      ],
    },
  })),
  { files: ["**/*.d.ts"], extends: [typescript.configs.disableTypeChecked] },
);
