// Changes of modules: what Cancel stops, what two operators see, and what looks active.

import assert from "node:assert/strict";
import fs from "node:fs";
import path from "node:path";
import { provided } from "../support/cluster.js";
import { install, upload } from "./components.js";

/** @import { Flow, Tab } from "../support/browser.js" */

const JSON_SHAPE = path.join(import.meta.dirname, "../../../examples/json-shape/json-shape.wasm");

/**
 * Holds the next call of a method back, until the result is called.
 * @param {Tab} tab @param {string} method @param {() => Promise<void>} start
 */
async function hold(tab, method, start) {
  /** @type {PromiseWithResolvers<import("playwright-core").Route>} */
  const { promise, resolve } = Promise.withResolvers();
  await tab.page.route(`**/instar.v1.${method}`, resolve, { times: 1 });
  await start();
  const route = await promise;
  return () => route.continue();
}

/** @type {Flow} */
export async function cancelStopsAnInstallOrSaysThatItIsTooLate(tab) {
  const start = async () => {
    await tab.press("Install queue");
    await tab.press("Install", tab.dialog);
  };
  await tab.visit("modules");
  const resumeUpload = await hold(tab, "Module/Put", start);
  await tab.press("Cancel", tab.dialog);
  await Promise.all([tab.page.waitForResponse(/Module\/Discard/), resumeUpload()]);
  await tab.page.reload();
  await tab.main.getByRole("button", { name: "Install queue" }).waitFor();
  assert.equal(await tab.row("queue").count(), 0);

  const resumeActivation = await hold(tab, "Module/Activate", start);
  await tab.press("Close", tab.dialog);
  await tab.sees("it is too late to cancel");
  await resumeActivation();
  await tab.sees("Active", tab.card("Status"));

  await tab.follow("Call and query");
  await tab.card("Calls and queries").waitFor();
  await tab.main.getByLabel("Procedure").fill("push/mail");
  await tab.main.getByLabel("Argument").fill('{"body":1}');
  await tab.main.getByRole("button", { name: "Run" }).dblclick({ delay: 100 });
  await tab.card("Result of push").waitFor();
  await tab.main.getByLabel("Procedure").fill("length/mail");
  await tab.main.getByLabel("Argument").fill("{}");
  await tab.press("Run");
  await tab.sees(/"length": 1\b/, tab.card("Result of length"));
  await tab.main.getByLabel("Procedure").fill("ack/mail");
  await tab.press("Run");
  await tab.main.locator("form").getByRole("alert").waitFor();
  assert.equal(await tab.card("Result of length").count(), 1);
}

/** @type {Flow} */
export async function settingsConflictAndOutliveTheirPage(tab, cluster) {
  const rule = (/** @type {number} */ most) =>
    `rules:\n  - name: replicas\n    prefix: /rules/\n    cel: object.replicas <= ${most}\n`;
  await tab.visit("modules");
  await tab.press("Install policy");
  await tab.press("Install", tab.dialog);
  await tab.sees("enter a Configuration", tab.dialog);
  await install(tab, "policy", { Grants: "/rules/ ", Configuration: rule(5) });
  await assert.rejects(cluster.put("/rules/a", '{"replicas":6}'), /replicas/);

  await tab.follow("Settings");
  await tab.main.getByLabel("Configuration").fill(rule(6));
  await tab.follow("Logs");
  const theirs = path.join(cluster.directory, "rules.yaml");
  fs.writeFileSync(theirs, rule(3));
  cluster.instarctl("module", "configure", "policy", `--config=${theirs}`);
  await tab.follow("Settings");
  await tab.sees("These are your unsaved changes");
  await tab.press("Save");
  await tab.sees("<= 3", tab.card("Their change"));
  await tab.checkAccessible();
  await assert.rejects(cluster.put("/rules/a", '{"replicas":4}'), /replicas/);
  await tab.press("Overwrite with mine");
  await tab.sees("The settings are saved");
  await cluster.put("/rules/a", '{"replicas":6}');

  await tab.main.getByLabel("Only warn").check();
  await tab.main.getByLabel("Roles that may call").fill("nosuch");
  await tab.press("Save");
  await tab.sees("There is no role nosuch");
  await tab.follow("Overview");
  await tab.sees("Only warns", tab.card("Status"));
}

/** @type {Flow} */
export async function grantIsTakenBackAndUploadIsRolledBack(tab, cluster) {
  // A custom section makes it another build of the same module.
  const other = path.join(provided("INSTAR_FILES"), "json-shape-other.wasm");
  fs.writeFileSync(other, Buffer.concat([fs.readFileSync(JSON_SHAPE), Buffer.from("\0\x02\x01x")]));
  cluster.instarctl("module", "deploy", JSON_SHAPE, "--grant=/shaped/");
  cluster.instarctl("module", "put", other);
  await tab.visit("modules");
  await tab.press(/^Remove the upload json-shape/);
  await tab.confirm("Remove");
  await tab.card("Uploaded, and not installed").waitFor({ state: "detached" });

  cluster.instarctl("module", "disable", "json-shape");
  await upload(tab, other);
  await tab.sees("replaces the installed version", tab.dialog);
  await tab.sees("this enables it", tab.dialog);
  await tab.dialog.getByLabel("Grants").fill("");
  await tab.confirm("Replace");
  await tab.sees("Sees no keys", tab.card("Status"));
  await tab.checkAccessible();
  await tab.press("Roll back");
  await tab.confirm("Roll back");
  await tab.sees("/shaped/", tab.card("Status"));
}
