// ESLint's recommended rules, for the console in a browser and for the tests in Node.js.
import js from "@eslint/js";
import globals from "globals";

export default [js.configs.recommended, { languageOptions: { globals: { ...globals.browser, ...globals.node } } }];
