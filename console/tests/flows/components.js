// State machines and modules.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFile } from "node:fs/promises";
import path from "node:path";
import { MARKUP } from "../support/browser.js";
import { eventually, provided } from "../support/cluster.js";
import { underLoad } from "../support/load.js";

/** @import { Flow, Tab } from "../support/browser.js" */

/** @param {Tab} tab @param {string} file */
export async function upload(tab, file) {
  await tab.press("Upload");
  await tab.dialog
    .getByLabel("Component")
    .setInputFiles(path.resolve(provided("INSTAR_FILES"), file));
  await tab.confirm("Upload");
}

/** @param {Tab} tab @param {string} name @param {Record<string, string>} fields */
export async function install(tab, name, fields) {
  await tab.visit("none");
  await tab.visit("modules");
  await tab.press(`Install ${name}`);
  for (const [label, value] of Object.entries(fields))
    await tab.dialog.getByLabel(label).fill(value);
  await tab.confirm("Install");
  await tab.sees("Active", tab.card("Status"));
}

/** @param {Tab} tab @param {string} kind @param {string} procedure @param {string} argument */
async function run(tab, kind, procedure, argument) {
  await tab.follow("Call and query");
  await tab.main.getByLabel("Procedure").fill(procedure);
  await tab.main.getByLabel("Kind").selectOption(kind);
  await tab.main.getByLabel("Argument").fill(argument);
  await tab.press("Run");
}

/** @type {Flow} */
export async function machineIsUpgradedWithoutAFailedRequest(tab, cluster) {
  await tab.visit("machines");
  await tab.press("Upload");
  await tab.dialog
    .getByLabel("Component")
    .setInputFiles({ name: "a.wasm", mimeType: "", buffer: Buffer.from(MARKUP) });
  await tab.press("Upload", tab.dialog);
  await tab.dialog.getByRole("alert").waitFor();
  await tab.press("Cancel", tab.dialog);

  await upload(tab, "kv-1.1.8.wasm");
  const candidate = tab.card(/^kv 1\.1/);
  await tab.sees("Ready", candidate.locator("[aria-current]"));
  await tab.checkAccessible();
  await underLoad(cluster, ["/load/a"], async () => {
    for (const [action, stage] of [
      ["Activate", "Active, on probation"],
      ["Roll back", "Ready"],
      ["Activate", "Active, on probation"],
      ["Finalise", "Active"],
    ]) {
      await tab.press(action, candidate);
      await tab.confirm(action);
      await candidate.locator("h2").getByText(stage, { exact: true }).waitFor();
    }
    await tab.sees(/^[1-9]/, tab.card("Writes per second").locator(".first dd"));
  });
  assert.deepEqual(await candidate.locator(".voters .hint").allInnerTexts(), [
    "Running",
    "Running",
    "Running",
  ]);
}

/** @type {Flow} */
export async function automaticRollbackIsShown(tab, cluster) {
  await tab.visit("machines");
  await upload(tab, "kv-failing.wasm");
  const bytes = await readFile(path.resolve(provided("INSTAR_FILES"), "kv-failing.wasm"));
  const digest = createHash("sha256").update(bytes).digest("base64");
  const candidate = tab.main.locator(`[data-key="${digest}"]`);
  await tab.sees("The dry run covered the whole state", candidate);
  await tab.press("Activate", candidate);
  await tab.confirm("Activate");
  await tab.sees("Active, on probation", candidate);
  // That state machine panics on a read of this key.
  await Promise.allSettled([cluster.get("provoke")]);
  await tab.sees("was rolled back automatically");
  await tab.checkAccessible();
}

/** @type {Flow} */
export async function shadowRunShowsDifferences(tab, cluster) {
  await tab.visit("machines");
  await upload(tab, "kv-differing.wasm");
  // That state machine answers differently to a command with this word.
  await underLoad(cluster, [`provoke ${MARKUP}`], async () => {
    const verdict = tab.card("Shadow run").locator(".notice");
    // On a busy host, no write may fall into a short run.
    await eventually(async () => {
      await tab.press("Shadow run");
      await tab.dialog.getByLabel("Seconds").fill("2");
      await tab.confirm("Start");
      return (await verdict.innerText()).includes("It behaves differently");
    });
  });
  await tab.sees("onerror=alert(1)", tab.card("Shadow run"));
  await tab.card("Shadow run").locator(".insert").first().waitFor();
  await tab.checkAccessible();
}

/** @type {Flow} */
export async function moduleIsInstalledConfiguredAndRemoved(tab, cluster) {
  await tab.visit("modules");
  await tab.sees("No modules yet");
  await tab.checkAccessible();
  const rule = (/** @type {string} */ ttl) =>
    `rules:\n  - prefix: /ttl/\n    ttl: ${ttl}\n# ${MARKUP}`;
  await install(tab, "ttl", { Grants: "/ttl/", Configuration: rule("1h") });

  await tab.follow("Settings");
  await tab.main.getByLabel("Configuration").fill(rule("nonsense"));
  await tab.press("Save");
  await tab.main.locator("form").getByRole("alert").waitFor();
  await tab.checkAccessible();
  await tab.main.getByLabel("Configuration").fill(rule("2h"));
  await tab.main.getByLabel("Grants").fill(`/ttl/\n/${MARKUP}`);
  await tab.main.getByLabel("Roles that may call").fill("apps:adopt");
  await tab.press("Save");
  await tab.sees("The settings are saved");
  await tab.page.reload();
  assert.equal(await tab.main.getByLabel("Configuration").inputValue(), rule("2h"));
  assert.equal(await tab.main.getByLabel("Roles that may call").inputValue(), "apps:adopt");

  await cluster.put("/ttl/<b id=injected>/a", "v");
  await run(tab, "call", "adopt", '{"prefix":"/ttl/<b id=injected>"}');
  await tab.card("Result").waitFor();
  await tab.follow("Private data");
  await tab.sees("/ttl/<b id=injected>/a");
  await tab.checkAccessible();
  await tab.follow("Logs");
  await tab.sees(/adopted the keys under .*<b id=injected>/, tab.main.getByRole("log"));
  await tab.checkAccessible();

  await tab.follow("Overview");
  await tab.sees(`/${MARKUP}`, tab.card("Status"));
  await tab.sees("call", tab.card("Cost"));
  await tab.checkAccessible();
  for (const action of ["Disable", "Remove"]) {
    await tab.press(action);
    await tab.confirm(action);
  }
  await tab.sees("No modules yet");
}

/** @type {Flow} */
export async function liveQueryShowsEachResult(tab, cluster) {
  await tab.visit("modules");
  await install(tab, "counter", { Grants: "/live/" });
  await run(tab, "watch", "get", '{"key":"/live/hits"}');
  await tab.sees("A live query needs a mount");
  await tab.follow("Settings");
  await tab.main.getByLabel("Mount").fill("/rpc/counter/");
  await tab.press("Save");
  await tab.sees("The settings are saved");
  await run(tab, "watch", "get", '{"key":"/live/hits"}');
  await tab.sees("Live, at revision", tab.card("Result"));
  await cluster.put("/live/hits", "4711");
  await tab.sees("4711", tab.card("Result"));
  await tab.checkAccessible();
  await cluster.put("/live/hits", "no number");
  await tab.sees("The live query has ended");
  await tab.follow("Overview");
  for (const action of ["Disable", "Remove"]) {
    await tab.press(action);
    await tab.confirm(action);
  }
  await tab.sees("No modules yet");
}

/** @type {Flow} */
export async function ownModuleIsUploaded(tab, cluster) {
  await tab.visit("modules");
  await upload(tab, path.join(import.meta.dirname, "../../../examples/json-shape/json-shape.wasm"));
  await tab.dialog.getByLabel("Grants").fill("/shaped/");
  await tab.confirm("Install");
  await cluster.put("/shaped/.shape", '{"port":"integer"}');
  await tab.visit("keys/new", { prefix: "/shaped/db" });
  await tab.main.getByLabel("Value").fill('{"port":"text"}');
  await tab.press("Review changes");
  await tab.press("Save");
  await tab.sees(/"port" has to be of the type integer/);
}

/** @type {Flow} */
export async function auditSaysWhoChangedAKey(tab, cluster) {
  await install(tab, "audit", { Grants: "/audited/" });
  await cluster.put("/audited/a", "v");
  await run(tab, "query", "list", '{"limit":1}');
  await tab.sees('"/audited/a"', tab.card("Result"));
  await tab.sees("Lists records of changes", tab.card("Calls and queries"));
  await tab.visit("keys/key", { key: "/audited/a" });
  await tab.sees(cluster.hasAuth ? /^root, / : /^anonymous, /);
}
