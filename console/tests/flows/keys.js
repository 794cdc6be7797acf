// Browsing, searching, viewing and watching keys.

import assert from "node:assert/strict";
import { MARKUP } from "../support/browser.js";
import { base64, eventually } from "../support/cluster.js";
import { pod } from "../support/kubernetes.js";

/** @import { Flow } from "../support/browser.js" */

/**
 * @param {string} prefix @param {number} length @param {string} value @returns {[string, string][]}
 */
export const numbered = (prefix, length, value) =>
  Array.from({ length }, (_, at) => [prefix + String(at).padStart(4, "0"), value]);

/** @type {Flow} */
export async function treeLoadsOneLevelAtATime(tab, cluster) {
  const side = tab.page.getByRole("banner");
  if (await side.getByRole("button", { name: "Menu" }).isVisible()) await tab.press("Menu", side);
  await side.getByRole("link", { name: "Keys" }).click();
  await tab.main.getByRole("heading", { name: "Keys", exact: true }).waitFor();
  await cluster.putAll([
    ...numbered("/tree/many/", 150, "12345"),
    ["/tree/few/a", "1"],
    [`/tree/${MARKUP}/${MARKUP}`, "x"],
  ]);
  await tab.visit("keys", { prefix: "/tree/" });
  await tab.sees("152 keys");
  await tab.sees("150", tab.row("many/"));
  await tab.sees("12 B", tab.row("few/"));
  assert.equal(await tab.row("0000").count(), 0);
  await tab.press(`Contents of /tree/${MARKUP}/`);
  await tab.main.getByRole("link", { name: MARKUP, exact: true }).waitFor();
  await tab.checkAccessible();

  await tab.main.getByRole("button", { name: "Contents of /tree/many/" }).focus();
  await tab.page.keyboard.press("Enter");
  await tab.sees("0099");
  assert.equal(await tab.page.locator(":focus").getAttribute("aria-expanded"), "true");
  await tab.press("Show more");
  await tab.follow("0149");
  await tab.sees("12345");
  await tab.page.reload();
  await tab.sees("12345");

  await cluster.putAll(numbered("/large/all/", 6000, "x".repeat(113)));
  await tab.visit("keys", { prefix: "/large/" });
  await tab.press("Measure /large/all/");
  await tab.row("all/").getByText("750 KiB", { exact: true }).waitFor();
}

/** @type {Flow} */
export async function searchFindsKeysAndValues(tab, cluster) {
  await cluster.putAll([
    ...numbered("/find/hay/", 130, "straw"),
    ["/find/Needle", "a"],
    ["/find/b", `a needle ${MARKUP}`],
  ]);
  await tab.visit("keys", { prefix: "/find/" });
  await tab.main.getByRole("searchbox").fill("needle");
  await tab.page.keyboard.press("Enter");
  await tab.sees("2 matches in 132 of 132 keys");
  assert.deepEqual(await tab.main.locator("mark").allInnerTexts(), ["Needle", "needle"]);
  await tab.checkAccessible();

  await tab.main.getByLabel("Match case").check();
  await tab.main.getByLabel("Search in").selectOption("Keys");
  await tab.press("Search");
  await tab.sees("No matches");
  await tab.visit("keys/search", { prefix: "/find/", text: "straw" });
  await tab.sees("100 matches");
  await tab.press("Continue");
  await tab.sees("130 matches in 132 of 132 keys");
}

/** @type {Flow} */
export async function searchCanBeStopped(tab) {
  // The request is held back, because a real search would end before a click.
  let isHeld = false;
  await tab.page.route("**/instar.v1.Browse/Search", () => void (isHeld = true));
  await tab.visit("keys/search", { text: "anything" });
  await eventually(() => isHeld);
  const cancelled = tab.page.waitForEvent("requestfailed", (request) =>
    request.url().endsWith("/Search"),
  );
  await tab.press("Stop");
  await cancelled;
  await tab.page.unrouteAll();
  await tab.press("Continue");
  await tab.sees("No matches");
}

/** @type {Flow} */
export async function valuesAreShownInEachFormat(tab, cluster) {
  const shown = (/** @type {string} */ format) =>
    tab.main.getByRole("group", { name: `Value as ${format}` }).textContent();
  await cluster.put("/show/json", `{"z":12345678901234567890,"a":${JSON.stringify(MARKUP)}}`);
  await tab.visit("keys/key", { key: "/show/json" });
  assert.equal(
    (await shown("JSON"))?.trim(),
    `{\n  "z": 12345678901234567890,\n  "a": ${JSON.stringify(MARKUP)}\n}`,
  );
  await tab.checkAccessible();
  await tab.press("YAML");
  assert.match((await shown("YAML")) ?? "", /^z: 12345678901234567890\na: /);

  await cluster.put("/show/pod", pod("web-0", "shop", { app: MARKUP }));
  await tab.visit("keys/key", { key: "/show/pod" });
  await tab.sees("Kubernetes object");
  assert.match((await shown("YAML")) ?? "", /kind: Pod\n[^]*name: web-0\n[^]*namespace: shop/);

  await cluster.put(Buffer.from("/show/\xff\x00\\x41", "latin1"), Buffer.from([0, 255, 65]));
  await tab.visit("keys", { prefix: "/show/" });
  await tab.follow("\\xff\\x00\\x5cx41");
  assert.match((await shown("Hex")) ?? "", /^000000 {2}00 ff 41 +\.\.A$/);

  const large = `${"0123456789 ".repeat(9)}\n`.repeat(10_486);
  await cluster.put("/show/large", large);
  await tab.visit("keys/key", { key: "/show/large" });
  await tab.press("Show all");
  assert.ok((await shown("Text")) === large);

  await tab.visit("keys/key", { key: "/show/missing" });
  await tab.sees("The key does not exist");
}

/** @type {Flow} */
export async function watchShowsChanges(tab, cluster) {
  await tab.visit("keys/watch", { prefix: "/live/" });
  await tab.main.getByText("Live", { exact: true }).waitFor();
  await cluster.put("/live/a", MARKUP);
  await cluster.put("/elsewhere", "no");
  await cluster.post("kv/deleterange", { key: base64("/live/a") });
  await tab.sees("2 changes");
  await tab.sees(MARKUP, tab.row("Create"));
  await tab.sees("/live/a", tab.row("Delete"));
  await tab.checkAccessible();

  await tab.press("Pause");
  await cluster.put("/live/b", "while paused");
  await tab.sees("3 changes");
  assert.equal(await tab.row("while paused").count(), 0);
  await tab.press("Resume");
  await eventually(() => tab.row("while paused").count());
}
