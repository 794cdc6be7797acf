// The cluster page, and the console while members fail.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import fs from "node:fs";
import { Member, PASSWORD, eventually } from "../support/cluster.js";
import { underLoad } from "../support/load.js";

/**
 * @import { Flow, Tab } from "../support/browser.js"
 * @import { Cluster } from "../support/cluster.js"
 */

/** @param {Tab} tab @param {Cluster} cluster @param {Member} member */
async function makeLeader(tab, cluster, member) {
  if ((await eventually(() => cluster.leader())) !== member) {
    await tab.press(`Make leader: ${member.name}`);
    await tab.confirm("Transfer");
  }
  await tab.row(member.name).getByText("Leader", { exact: true }).waitFor();
  await eventually(async () => (await cluster.leader()) === member);
}

/** @param {Tab} tab @param {string} verb */
function submitUntilAccepted(tab, verb) {
  return eventually(async () => {
    await tab.press(verb, tab.dialog);
    await tab.page.locator("dialog form[aria-busy]").waitFor({ state: "detached" });
    return (await tab.dialog.count()) === 0;
  });
}

/** @type {Flow} */
export async function clusterPageShowsMembersChartsAndAlarms(tab, cluster) {
  await tab.visit("cluster");
  await tab.sees("3 of 3");
  await tab.sees(/State machine kv .* is active/, tab.card("Doctor"));
  await tab.sees(/infra2.* runs Instar \d+\.\d+\.\d+, commit \S+/, tab.card("Doctor"));
  // On a phone, the version is in the menu, which is closed.
  await tab.page.getByText(/^Instar \d+\.\d+\.\d+ \(\S+\)$/).waitFor({ state: "attached" });
  await underLoad(cluster, ["/load/a"], async () => {
    for (const chart of ["Writes per second", "Read latency", "Log fsync time"]) {
      await tab.sees(/[1-9]/, tab.card(chart).locator(".first dd"));
    }
    // The members have kept the samples, and a follower has its own.
    await tab.page.reload();
    await tab.sees(/[1-9]/, tab.card("Log entries per second").locator(".third dd"));
  });
  const { header } = /** @type {Api.Status} */ (await cluster.post("maintenance/status"));
  await cluster.post("maintenance/alarm", {
    action: "ACTIVATE",
    memberID: header?.member_id,
    alarm: "NOSPACE",
  });
  await tab.sees("Alarm NOSPACE on infra1");
  await tab.page.reload();
  await tab.sees("The alarm NOSPACE is raised for infra1", tab.main.locator(".problems"));
  await tab.checkAccessible();
  await tab.press("Disarm");
  await tab.sees(/alarm disarm$/, tab.dialog);
  await tab.confirm("Disarm");
  await tab.sees("The alarm is disarmed");
  await cluster.put("/load/a", "after the alarm");

  const { name, file } = await tab.download(() => tab.press("Download backup"));
  const backup = fs.readFileSync(file);
  assert.match(name, /^instar-.*\.db$/);
  assert.ok(backup.includes("after the alarm"));
  assert.deepEqual(
    createHash("sha256").update(backup.subarray(0, -32)).digest(),
    backup.subarray(-32),
  );
}

/** @type {Flow} */
export async function historyIsCompactedAndDefragmented(tab, cluster) {
  const old = await cluster.put("/compact/key", "old");
  const revision = await cluster.put("/compact/key", "new");
  await tab.visit("cluster");
  await tab.press("Compact");
  await tab.dialog.getByLabel("Revision").fill(revision);
  await tab.sees(new RegExp(`^instarctl .* compaction ${revision}$`), tab.dialog);
  await tab.checkAccessible();
  await tab.confirm("Compact");
  await assert.rejects(cluster.post("kv/range", { key: btoa("a"), revision: old }), /compacted/);
  await tab.press("Defragment");
  await tab.confirm("Defragment");
  await tab.sees("infra1 is defragmented");
}

/** @type {Flow} */
export async function memberIsAddedPromotedAndRemoved(tab, cluster) {
  const host = cluster.members[0].host.replace(/1$/, "4");
  const added = new Member("infra4", host, cluster.directory);
  await tab.visit("cluster");
  await tab.press("Add member");
  await tab.dialog.getByLabel("Name").fill(added.name);
  await tab.dialog.getByLabel("Peer URL").fill(added.peerUrl);
  await tab.sees(`member add infra4 --peer-urls=${added.peerUrl} --learner`, tab.dialog);
  await tab.checkAccessible();
  await tab.confirm("Add");
  const flags = await tab.dialog.getByLabel("Flags of the new member").innerText();
  await tab.confirm("Done");
  added.start([`--listen-client-urls=${added.url}`, ...flags.split(" \\\n")]);
  try {
    await tab.press("Promote: infra4");
    await tab.sees("4 voters and needs 3 for a quorum", tab.dialog);
    // The leader refuses until the learner has caught up, and has been connected for a while.
    await submitUntilAccepted(tab, "Promote");
    await tab.sees("Follower", tab.row("infra4"));
    await tab.press("Remove: infra4");
    await tab.sees("3 voters and needs 2 for a quorum", tab.dialog);
    await submitUntilAccepted(tab, "Remove");
    await tab.row("infra4").waitFor({ state: "detached" });
  } finally {
    await added.kill();
  }
}

/** @type {Flow} */
export async function replicaAndItsZoneAreShown(tab, cluster) {
  const host = cluster.members[0].host.replace(/1$/, "5");
  const added = new Member("infra5", host, cluster.directory);
  await tab.visit("cluster");
  await tab.press("Add member");
  await tab.dialog.getByLabel("Name").fill(added.name);
  await tab.dialog.getByLabel("Peer URL").fill(added.peerUrl);
  await tab.dialog.getByLabel("Add it as a replica").check();
  await tab.sees(`member add infra5 --peer-urls=${added.peerUrl} --replica`, tab.dialog);
  await tab.confirm("Add");
  const flags = await tab.dialog.getByLabel("Flags of the new member").innerText();
  await tab.confirm("Done");
  added.start([`--listen-client-urls=${added.url}`, "--zone=far", ...flags.split(" \\\n")]);
  try {
    await tab.sees("Replica", tab.row("infra5"));
    await tab.sees("Zone far", tab.row("infra5"));
    await tab.sees("Zone far: infra5 (replica)");
    await tab.press("Remove: infra5");
    await submitUntilAccepted(tab, "Remove");
    await tab.row("infra5").waitFor({ state: "detached" });
  } finally {
    await added.kill();
  }
}

/** @type {Flow} */
export async function electionAndLostQuorumAreShown(tab, cluster) {
  const [, second, third] = cluster.members;
  await cluster.put("/outage/key", "still readable");
  await tab.visit("cluster");
  await makeLeader(tab, cluster, third);
  await makeLeader(tab, cluster, second);
  const { raftTerm } = /** @type {Api.Status} */ (
    await cluster.post("maintenance/status", {}, second)
  );
  await second.kill();
  await tab.sees("Unreachable", tab.row("infra2"));
  await eventually(async () => {
    const term = /became the leader in term (\d+)/.exec(await tab.card("Events").innerText())?.[1];
    return Number(term) > Number(raftTerm);
  });
  await tab.sees("infra2 stopped responding");
  await tab.sees(/^Election$/);

  await third.kill();
  await tab.sees("reaches 1 of 3 voters");
  await tab.checkAccessible();
  await tab.visit("keys", { prefix: "/outage/" });
  await tab.page.reload();
  await tab.follow("key");
  await tab.sees("still readable");
  if (cluster.hasAuth) {
    await tab.page.evaluate(() => sessionStorage.clear());
    await tab.dialog.getByLabel("User").fill("root");
    await tab.dialog.getByLabel("Password").fill(PASSWORD);
    await tab.press("Sign in", tab.dialog);
    await tab.sees("Signing in needs a quorum", tab.dialog);
    assert.doesNotMatch(await tab.dialog.innerText(), /may still have been applied/);
  }

  const title = await tab.main.getByRole("heading", { level: 1 }).elementHandle();
  for (const member of [second, third]) member.start();
  await cluster.healthy();
  // The console learns only now who the user is. That must not discard the page.
  await (cluster.hasAuth ? tab.signIn("root") : tab.sees("Authentication is off"));
  await tab.page.getByText("No quorum").waitFor({ state: "detached" });
  assert.ok(await title?.evaluate((element) => element.isConnected));
}

/** @type {Flow} */
export async function watchResumesAfterItsMemberIsKilled(tab, cluster) {
  const [own, other] = cluster.members;
  await tab.visit("cluster");
  await makeLeader(tab, cluster, other);
  await tab.visit("keys/watch", { prefix: "/resume/" });
  await tab.main.getByText("Live", { exact: true }).waitFor();
  await own.kill();
  await tab.sees("infra1 does not respond");
  const elsewhere = await tab.main.getByRole("link", { name: "infra2" }).getAttribute("href");
  assert.equal(elsewhere, tab.page.url().replace(own.url, other.url));
  await cluster.post("kv/put", { key: btoa("/resume/a"), value: btoa("missed") }, other);

  own.start();
  await tab.sees("missed");
  await tab.page.getByText("does not respond").waitFor({ state: "detached" });
  await tab.sees(/^1 change$/);
  await cluster.healthy();
}
