// Runs the tests of the SDK, the templates, the example and the probe: `npm test`.

import { runTests } from "../tools/test.js";

const directories = [
  "test",
  "../../ctl/templates/ts",
  "../../examples/rollout-ts/src",
  "../../tests/modules/probe-ts/src",
];
await runTests(directories, "target/tests");
