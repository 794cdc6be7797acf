// Changing keys: editing, conflicts, history, and whole prefixes.

import assert from "node:assert/strict";
import fs from "node:fs";
import { MARKUP } from "../support/browser.js";
import { numbered } from "./keys.js";

/** @import { Flow, Tab } from "../support/browser.js" */

/** @param {Tab} tab */
const editor = (tab) => tab.main.getByLabel("Value", { exact: true });

/** @param {Tab} tab */
async function save(tab) {
  await tab.press("Review changes");
  await tab.press("Save");
  await tab.main.getByRole("link", { name: "Edit", exact: true }).waitFor();
}

/** @type {Flow} */
export async function keyIsCreatedEditedAndDeleted(tab, cluster) {
  await tab.visit("keys", { prefix: "/edit/" });
  await tab.sees("No keys under this prefix");
  await tab.follow("New key");
  await tab.main.getByLabel("Key", { exact: true }).fill(`/edit/${MARKUP}`);
  await editor(tab).fill("one\ntwo");
  await tab.checkAccessible();
  await save(tab);
  assert.equal(await cluster.value(`/edit/${MARKUP}`), "one\ntwo");

  await tab.follow("Edit");
  await editor(tab).fill(`one\n${MARKUP}`);
  await tab.page.goBack();
  await tab.follow("Edit");
  await tab.press("Review changes");
  await tab.sees(MARKUP, tab.main.locator(".insert"));
  assert.equal(await cluster.value(`/edit/${MARKUP}`), "one\ntwo");
  await tab.press("Save");
  await tab.press("Delete");
  assert.equal(await cluster.value(`/edit/${MARKUP}`), `one\n${MARKUP}`);
  await tab.confirm("Delete");
  assert.equal(await cluster.get(`/edit/${MARKUP}`), undefined);
}

/** @type {Flow} */
export async function editKeepsLeaseAndUntouchedBytes(tab, cluster) {
  const [lease, large] = [await cluster.lease(3600), "x".repeat(1 << 20)];
  const cases = [
    ["a\r\nb", "a\nb", "a\nc", "a\r\nc"],
    ["a\rb\n", "61 0d 62 0a", "00 ff", "\0\xff"],
    [large, large, `y${large}`, `y${large}`],
  ];
  for (const [at, [stored, shown, typed, saved]] of cases.entries()) {
    await cluster.put(`/bytes/${at}`, stored, lease);
    await tab.visit("keys/edit", { key: `/bytes/${at}` });
    assert.ok((await editor(tab).inputValue()) === shown, `case ${at}`);
    await editor(tab).evaluate((area, value) => {
      Object.assign(area, { value }).dispatchEvent(new Event("input"));
    }, typed);
    await save(tab);
    assert.ok((await cluster.value(`/bytes/${at}`)) === saved, `case ${at}`);
    assert.equal((await cluster.get(`/bytes/${at}`))?.lease, lease);
  }
  await tab.visit("keys/edit", { key: "/bytes/1" });
  await editor(tab).fill("0 ff");
  await tab.press("Review changes");
  await tab.sees("Enter two hex digits");
  assert.equal(await editor(tab).inputValue(), "0 ff");
}

/** @type {Flow} */
export async function conflictSavesNothing(tab, cluster) {
  await cluster.put("/conflict", "base");
  await tab.visit("keys/edit", { key: "/conflict" });
  await editor(tab).fill("mine");
  await tab.press("Review changes");
  await cluster.put("/conflict", "theirs");
  await tab.press("Save");
  await tab.sees("Conflict: the key was changed");
  await tab.sees("theirs", tab.card("Their change"));
  await tab.checkAccessible();

  await cluster.put("/conflict", "a third");
  await tab.press("Overwrite with mine");
  await tab.sees("a third", tab.card("Their change"));
  assert.equal(await cluster.value("/conflict"), "a third");
  await tab.press("Overwrite with mine");
  await tab.sees("Saved /conflict");
  assert.equal(await cluster.value("/conflict"), "mine");
}

/** @type {Flow} */
export async function historyComparesAndReverts(tab, cluster) {
  const revisions = [];
  for (const replicas of [1, 2, 3])
    revisions.push(await cluster.put("/history", JSON.stringify({ replicas })));
  await tab.visit("keys/history", { key: "/history" });
  await tab.sees('"replicas": 2', tab.main.locator(".delete"));
  await tab.main.getByLabel("From").selectOption(revisions[0]);
  await tab.sees('"replicas": 1', tab.main.locator(".delete"));
  await tab.checkAccessible();
  await tab.press(/^Revert/, tab.row("Create"));
  await tab.confirm("Revert");
  assert.equal(await cluster.value("/history"), '{"replicas":1}');

  await tab.press("Delete");
  await tab.confirm("Delete");
  await cluster.post("kv/compaction", { revision: revisions[1] });
  await tab.visit("keys/history", { key: "/history" });
  await tab.press("Search for deleted versions");
  await tab.row("Delete").waitFor();
  await tab.press(/^Revert/, tab.row("Update").last());
  await tab.confirm("Revert");
  assert.equal(await cluster.value("/history"), '{"replicas":2}');
}

/** @type {Flow} */
export async function deletesAndChangesAreUndone(tab, cluster) {
  const [lease, revoked] = [await cluster.lease(3600), await cluster.lease(3600)];
  await cluster.putAll(numbered("/undo/", 70, "old"));
  await cluster.put("/undo/leased", "old", lease);
  await cluster.put("/undo/revoked", "old", revoked);
  const undo = () => tab.press("Undo", tab.page.locator(".toasts"));
  await tab.visit("keys", { prefix: "/undo/" });
  await tab.press("Delete");
  await tab.confirm("Delete");
  await cluster.put("/undo/0001", "new");
  await cluster.post("lease/revoke", { ID: revoked });
  await tab.visit("keys/edit", { key: "/undo/0001" });
  await editor(tab).fill("newer");
  await save(tab);
  await undo();
  await tab.sees(/skip +\/undo\/revoked/, tab.dialog);
  await tab.checkAccessible();
  await tab.press("Restore", tab.dialog);
  await tab.sees("1 key would be skipped", tab.dialog);
  await tab.dialog.getByLabel("Skip those keys").check();
  await tab.confirm("Restore");
  await tab.sees("Wrote 70 keys; 1 kept with another value; 1 skipped");
  await tab.press("Dismiss", tab.page.locator(".toast.offer"));
  assert.deepEqual(
    [await cluster.count("/undo/"), await cluster.value("/undo/0001")],
    [71, "newer"],
  );

  await tab.visit("keys/key", { key: "/undo/leased" });
  await tab.press("Delete");
  await tab.confirm("Delete");
  await undo();
  await tab.confirm("Restore");
  await cluster.put("/undo/leased", "wrong");
  await tab.visit("keys/history", { key: "/undo/leased" });
  await tab.press(/^Undo revision/);
  await tab.sees("instarctl undo --rev", tab.dialog);
  await tab.confirm("Undo");
  const restored = [
    await cluster.value("/undo/leased"),
    (await cluster.get("/undo/leased"))?.lease,
  ];
  assert.deepEqual(restored, ["old", lease]);
}

/** @type {Flow} */
export async function prefixIsCopiedExportedImportedAndDeleted(tab, cluster) {
  const large = Buffer.alloc(1 << 20, 0xfe);
  await cluster.putAll([
    ...numbered("/from/", 148, "v"),
    ["/to/0000", "kept"],
    ["/to0", "neighbour"],
  ]);
  for (const name of ["a", "b"]) await cluster.put(`/from/${name}`, large);
  await cluster.put("/from/lock", "", await cluster.lease(3600));
  await tab.visit("keys", { prefix: "/from/" });
  await tab.press("Export");
  await tab.sees("151 keys", tab.dialog);
  const { file } = await tab.download(() => tab.confirm("Export"));

  await tab.press("Copy");
  await tab.dialog.getByLabel("To prefix").fill("/to/");
  await tab.sees(/create +\/to\/0001/, tab.dialog);
  await tab.checkAccessible();
  await tab.dialog.getByLabel("Write one large revision").check();
  await tab.confirm("Copy");
  await tab.sees("Wrote 149 keys; 1 kept with another value; 1 skipped for their leases");
  assert.deepEqual([await cluster.count("/to/"), await cluster.value("/to/0000")], [150, "kept"]);

  await tab.sees("to/", tab.main.getByRole("navigation", { name: "Path" }));
  await tab.press("Delete");
  await tab.dialog.getByLabel("Type delete to confirm").fill("delete");
  await cluster.put("/to/late", "v");
  await tab.press("Delete", tab.dialog);
  await tab.sees("151 keys", tab.dialog);
  assert.equal(await cluster.count("/to/"), 151);
  await tab.confirm("Delete");
  assert.deepEqual([await cluster.count("/to/"), await cluster.value("/to0")], [0, "neighbour"]);

  await tab.sees("No keys under this prefix");
  await tab.press("Import");
  const upload = (/** @type {Buffer} */ buffer) =>
    tab.dialog.getByLabel("File").setInputFiles({ name: "a.json", mimeType: "", buffer });
  await upload(Buffer.from(MARKUP));
  await tab.sees("expected a JSON object");
  await upload(fs.readFileSync(file).subarray(0, -17));
  await tab.sees("the export that begins here lacks");
  await upload(fs.readFileSync(file));
  await tab.sees("150 keys", tab.dialog);
  await tab.dialog.getByLabel("Write one large revision").check();
  await tab.confirm("Import");
  assert.equal(await cluster.count("/to/"), 150);
  assert.ok((await cluster.value("/to/b")) === large.toString("latin1"));
}

/** @type {Flow} */
export async function outputOfEtcdctlIsImportedUnderItsOwnKeys(tab, cluster) {
  const kvs = ["/app/a", "/apple"].map((key) => ({ key: btoa(key), value: btoa("v") }));
  const buffer = Buffer.from(JSON.stringify({ kvs }));
  await tab.visit("keys", { prefix: "/app/" });
  await tab.press("Import");
  await tab.dialog.getByLabel("File").setInputFiles({ name: "a.json", mimeType: "", buffer });
  await tab.sees("2 keys", tab.dialog);
  await tab.confirm("Import");
  assert.deepEqual([await cluster.value("/app/a"), await cluster.count("/app/")], ["v", 1]);
}

/** @type {Flow} */
export async function keysWithoutValuesAreNotImported(tab, cluster) {
  await cluster.put("/names/a", "kept");
  const buffer = Buffer.from(JSON.stringify({ kvs: [{ key: btoa("/names/a") }] }));
  await tab.visit("keys", { prefix: "/names/" });
  await tab.press("Import");
  await tab.dialog.getByLabel("File").setInputFiles({ name: "a.json", mimeType: "", buffer });
  await tab.dialog.getByLabel("Overwrite keys that exist").check();
  await tab.sees(/no key has a value/i, tab.dialog);
  await tab.press("Import", tab.dialog);
  await tab.sees("Nothing was written", tab.dialog);
  assert.equal(await cluster.value("/names/a"), "kept");
  await tab.press("Cancel", tab.dialog);
}

/** @type {Flow} */
export async function revertRestoresTheLeaseOrWarns(tab, cluster) {
  const lease = await cluster.lease(3600);
  await cluster.put("/reverted", "leased", lease);
  await cluster.put("/reverted", "plain");
  await tab.visit("keys/history", { key: "/reverted" });
  await tab
    .row("Create")
    .getByText(/\d\d:\d\d:\d\d/)
    .waitFor({ state: "attached" });
  await tab.press(/^Revert/, tab.row("Create"));
  await tab.confirm("Revert");
  assert.equal((await cluster.get("/reverted"))?.lease, lease);

  await cluster.put("/reverted", "plain");
  await cluster.post("lease/revoke", { ID: lease });
  await tab.visit("keys/history", { key: "/reverted" });
  await tab.press(/^Revert/, tab.row("Create"));
  await tab.sees("without a lease, and never expires", tab.dialog);
  await tab.confirm("Revert");
  assert.equal(await cluster.value("/reverted"), "leased");

  await cluster.put("/reverted", "oops", await cluster.lease(3600));
  await tab.visit("keys/history", { key: "/reverted" });
  await tab.press(/^Revert/, tab.row("Update").last());
  await tab.confirm("Revert");
  assert.equal((await cluster.get("/reverted"))?.lease, undefined);
}

/** @type {Flow} */
export async function prefixThatAnotherClientEmptiedOffersHistoryAndUndo(tab, cluster) {
  const empty = () =>
    cluster.post("kv/deleterange", { key: btoa("/emptied/"), range_end: btoa("/emptied0") });
  await cluster.putAll(numbered("/emptied/", 2, "stale"));
  for (let at = 0; at < 12; at++) await cluster.put("/elsewhere", "before");
  await empty();
  await cluster.putAll(numbered("/emptied/", 3, "old"));
  await empty();
  for (let at = 0; at < 5; at++) await cluster.put("/elsewhere", "after");
  await tab.visit("keys", { prefix: "/emptied/" });
  await tab.sees(/Revision .* deleted 3 keys/);
  await tab.checkAccessible();
  await tab.follow("History of /emptied/0001");
  await tab.row("Delete").first().waitFor();
  await tab.visit("keys", { prefix: "/emptied/" });
  await tab.press("Undo the delete");
  await tab.confirm("Restore");
  assert.deepEqual(
    [await cluster.count("/emptied/"), await cluster.value("/emptied/0002")],
    [3, "old"],
  );
}

/** @type {Flow} */
export async function brokenJsonIsSavedOnlyAfterAWarning(tab, cluster) {
  await cluster.put("/json/key", '{"a": 1}');
  await tab.visit("keys/edit", { key: "/json/key" });
  await editor(tab).fill('{"a": 2,}');
  await tab.press("Review changes");
  await tab.sees("The value is no longer valid JSON");
  await tab.press("Save anyway");
  await tab.follow("Edit");
  assert.equal(await cluster.value("/json/key"), '{"a": 2,}');
  await editor(tab).fill("text");
  await save(tab);
}

/** @type {Flow} */
export async function diffOfAPodShowsItsNewImage(tab, cluster) {
  for (const name of ["pod", "pod-new-image"]) {
    await cluster.put(
      "/registry/pods/default/web",
      fs.readFileSync(`../kubernetes-decoder/testdata/${name}.pb`),
    );
  }
  await tab.visit("keys/history", { key: "/registry/pods/default/web" });
  await tab.sees(/image: "?nginx:1\.29/, tab.main.locator(".insert"));
}
