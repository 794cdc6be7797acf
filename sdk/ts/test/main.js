// Runs the tests of the SDK, the templates and the example: `npm test`.

import { runTests } from "../tools/test.js";

const directories = ["test", "../../ctl/templates/ts", "../../examples/rollout-ts/src"];
await runTests(directories, "target/tests");
