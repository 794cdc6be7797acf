// Leases, locks and elections.

import assert from "node:assert/strict";
import { MARKUP } from "../support/browser.js";
import { base64 } from "../support/cluster.js";

/** @import { Flow } from "../support/browser.js" */

/** @param {string} id */
const hex = (id) => BigInt(id).toString(16);

/** @type {Flow} */
export async function leaseShowsItsKeysAndIsRevoked(tab, cluster) {
  const lease = await cluster.lease(7200);
  await cluster.put(`/leased/${MARKUP}`, "v", lease);
  await tab.visit("leases");
  await tab.sees(/1 h 5\d min/, tab.row(hex(lease)));
  await tab.checkAccessible();
  await tab.follow(hex(lease));
  await tab.sees(`/leased/${MARKUP}`, tab.card("1 attached key"));
  await tab.press("Revoke");
  await tab.confirm("Revoke");
  assert.equal(await cluster.count("/leased/"), 0);
  await tab.visit("leases/lease", { id: hex(lease) });
  await tab.sees("The lease does not exist");
}

/** @type {Flow} */
export async function locksShowWhoHoldsAndWaits(tab, cluster) {
  const [first, second, name] = [
    await cluster.lease(3600),
    await cluster.lease(3600),
    base64(`job ${MARKUP}`),
  ];
  await cluster.post("election/campaign", {
    name: base64("scheduler"),
    lease: second,
    value: base64(MARKUP),
  });
  await cluster.post("lock/lock", { name, lease: first });
  const waiting = cluster.post("lock/lock", { name, lease: second });
  await tab.visit("locks");
  await tab.sees(MARKUP, tab.card("scheduler").getByRole("row").filter({ hasText: "Leader" }));
  await tab.sees(hex(first), tab.row("Holder"));
  await tab.sees(hex(second), tab.row("Waiting"));
  await tab.checkAccessible();

  await cluster.post("lease/revoke", { ID: first });
  await waiting;
  await tab.sees(hex(second), tab.row("Holder"));
  await tab.main.getByRole("searchbox").fill("nothing");
  await tab.page.keyboard.press("Enter");
  await tab.sees("Nobody holds it");
}
