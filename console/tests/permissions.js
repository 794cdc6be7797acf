// What a user sees whose permissions are few, or change. The cluster has authentication on.

import assert from "node:assert/strict";
import { Tab } from "./support/browser.js";
import { base64 } from "./support/cluster.js";

/** @import { Guard } from "./guards.js" */

/** @type {Guard} */
export async function userWithOnePrefixSeesTheirOwnLocks(browser, cluster) {
  await cluster.addUser("carol", "/carol/");
  const [own, other] = [await cluster.lease(3600), await cluster.lease(3600)];
  await cluster.post("lock/lock", { name: base64("/carol/job"), lease: own });
  await cluster.post("lock/lock", { name: base64("deploy"), lease: other });
  await Tab.once(browser, cluster.members[0].url, {}, async (tab) => {
    await tab.visit("leases");
    await tab.signIn("carol");
    await tab.sees(BigInt(own).toString(16), tab.card(/^1 lease$/));
    await tab.visit("locks");
    await tab.sees("Holder", tab.card("/carol/job"));
    await tab.visit("locks", { name: "deploy" });
    await tab.sees("Permission denied");
  });
}

/** @type {Guard} */
export async function pageFollowsRolesAndAuthentication(browser, cluster) {
  await cluster.addUser("dave");
  await Tab.once(browser, cluster.members[0].url, {}, async (tab) => {
    await tab.visit("machines");
    await tab.signIn("dave");
    await tab.sees("This page needs the root role");
    await cluster.post("auth/user/grant", { user: "dave", role: "root" });
    await tab.sees("Upload the built-in one");

    await tab.visit("cluster");
    const backup = await tab.main.getByRole("button", { name: "Download backup" }).elementHandle();
    await cluster.post("auth/user/revoke", { name: "dave", role: "root" });
    // The page may already have removed the button.
    await backup?.dispatchEvent("click");
    await tab.sees("A backup needs the root role");
    assert.match(tab.page.url(), /#\/cluster/);
  });
}
