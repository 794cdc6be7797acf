// What must not change without the user's notice: leases, line ends, and what a diff compares.

import assert from "node:assert/strict";
import { base64 } from "../support/cluster.js";
import { numbered } from "./keys.js";

/** @import { Flow, Tab } from "../support/browser.js" */

/** @param {Tab} tab */
const editor = (tab) => tab.main.getByLabel("Value", { exact: true });

/** @type {Flow} */
export async function oldDraftAndEndedLeaseAreReported(tab, cluster) {
  const [key, ID] = ["/draft/key", await cluster.lease(3600)];
  await cluster.put(key, "first", ID);
  await tab.visit("keys/edit", { key });
  await editor(tab).fill("mine");
  await tab.visit("none");
  const revision = Number(await cluster.put(key, "theirs", ID)).toLocaleString("en-US");
  await tab.visit("keys/edit", { key });
  await tab.sees(`the key has since changed at revision ${revision}`);
  await tab.sees("theirs", tab.card("Their change"));
  await cluster.post("lease/revoke", { ID });
  await tab.press("Review changes");
  await tab.press("Save");
  await tab.sees("Saving makes the key permanent");
  await tab.checkAccessible();
  await tab.press("Keep editing");
  await tab.card("Their change").waitFor();
  await tab.press("Review changes");
  await tab.sees("Saving makes the key permanent");
  await tab.press("Save");
  await tab.sees(`Saved ${key}`);
}

/** @type {Flow} */
export async function pastedLineEndsAreKept(tab, cluster) {
  for (const [at, text] of ["a\r\nb\r\n", "a\r\nb\n"].entries()) {
    await tab.visit("keys/new", { prefix: `/pasted/${at}` });
    await editor(tab).evaluate((area, pasted) => {
      const clipboardData = new DataTransfer();
      clipboardData.setData("text/plain", pasted);
      area.dispatchEvent(new ClipboardEvent("paste", { clipboardData, cancelable: true }));
    }, text);
    await tab.press("Review changes");
    await tab.sees("a␍");
    await tab.press("Save");
    await tab.sees(`Saved /pasted/${at}`);
    assert.equal(await cluster.value(`/pasted/${at}`), text);
  }
}

/** @type {Flow} */
export async function historyComparesWithTheRealPreviousVersion(tab, cluster) {
  const [key, revisions] = ["/versions/key", /** @type {string[]} */ ([])];
  for (let at = 0; at < 25; at++) revisions.push(await cluster.put(key, `same\nversion ${at}`));
  const diff = (/** @type {number} */ at) =>
    tab.press(`Diff of revision ${Number(revisions[at]).toLocaleString("en-US")}`);
  await tab.visit("keys/history", { key });
  await diff(5);
  await tab.sees("version 4", tab.main.locator(".delete"));
  await tab.press("Show older versions");
  await tab.main.getByLabel("From").selectOption(revisions[0]);
  await tab.sees("version 0", tab.main.locator(".delete"));

  await cluster.post("kv/compaction", { revision: await cluster.put("/versions/other", "") });
  await tab.page.reload();
  await tab.sees("The previous version has been compacted");
  await tab.card("Versions").getByRole("link").click();
  await tab.sees("version 24");
}

/** @type {Flow} */
export async function searchIgnoresTheCaseOfAllLetters(tab, cluster) {
  await cluster.put("/letters/a", "Émile Müller, Москва");
  for (const text of ["émile", "MÜLLER", "москва"]) {
    await tab.visit("keys/search", { prefix: "/letters/", text });
    await tab.sees(new RegExp(`^${text}$`, "iu"), tab.main.locator("mark"));
  }
}

/** @type {Flow} */
export async function treeGoesToANameAndStaysOpen(tab, cluster) {
  await cluster.putAll([...numbered("/flat/many/", 250, "v"), ["/flat/ ", "v"]]);
  await tab.visit("keys", { prefix: "/flat/" });
  await tab.sees("\\x20");
  await tab.press("Contents of /flat/many/");
  await tab.press("Go to a name");
  await tab.dialog.getByLabel("Name").fill("0240");
  await tab.confirm("Go");
  await tab.follow("0245");
  await tab.sees("Created at revision");
  await tab.page.goBack();
  await tab.sees("0001");
}

/** @type {Flow} */
export async function lockIsFoundWithAndWithoutItsSlash(tab, cluster) {
  const ID = await cluster.lease(3600);
  await cluster.post("lock/lock", { name: base64("/slash/x/"), lease: ID });
  for (const name of ["/slash/x/", "/slash/x"]) {
    await tab.visit("locks", { name });
    await tab.sees(BigInt(ID).toString(16), tab.row("Holder"));
    await tab.visit("none");
  }
  await tab.visit("leases/lease", { id: "ffffffffffffffff" });
  await tab.sees("The lease does not exist");
  await tab.visit("keys/key", { key: "a", revision: "9".repeat(30) });
  await tab.sees("A number is too large");
}

/** @type {Flow} */
export async function keyIsCreatedByKeyboardAlone(tab, cluster) {
  const { keyboard } = tab.page;
  const reach = async (/** @type {string} */ text) => {
    await tab.sees(text);
    const focused = () => tab.page.evaluate(() => document.activeElement?.textContent);
    for (let presses = 0; (await focused()) !== text; presses++) {
      assert.ok(presses < 100, `the Tab key does not reach ${text}`);
      await keyboard.press("Tab");
    }
    await keyboard.press("Enter");
  };
  await reach("Keys");
  await reach("New key");
  await editor(tab).waitFor();
  await keyboard.type("typed");
  await keyboard.press("Tab");
  await keyboard.type("value");
  await reach("Review changes");
  await tab.sees("Review your changes");
  await reach("Save");
  await tab.sees("Created at revision");
  assert.equal(await cluster.value("typed"), "value");
  await reach("Delete");
  await tab.dialog.waitFor();
  await keyboard.press("Escape");
  await tab.dialog.waitFor({ state: "detached" });
  assert.equal(await tab.page.evaluate(() => document.activeElement?.textContent), "Delete");
}

/** @type {Flow} */
export async function undoIsWrittenAcrossALeaderChange(tab, cluster) {
  await cluster.putAll(numbered("/across/", 50, "v"));
  await tab.visit("keys", { prefix: "/across/" });
  await tab.press("Delete");
  await tab.confirm("Delete");
  await tab.press("Undo the delete");
  await tab.sees("50 keys", tab.dialog);
  const leader = await cluster.leader();
  const follower = cluster.members.find((member) => member !== leader);
  const { header } = /** @type {Api.Status} */ (
    await cluster.post("maintenance/status", {}, follower)
  );
  await cluster.post("maintenance/transfer-leadership", { targetID: header?.member_id }, leader);
  await tab.confirm("Restore");
  assert.equal(await cluster.count("/across/"), 50);
}
