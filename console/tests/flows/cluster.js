// The cluster page, and the console while members fail.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import fs from "node:fs";
import { eventually } from "../support/cluster.js";
import { underLoad } from "../support/load.js";

/**
 * @import { Flow, Tab } from "../support/browser.js"
 * @import { Cluster, Member } from "../support/cluster.js"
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

/** @type {Flow} */
export async function clusterPageShowsMembersChartsAndAlarms(tab, cluster) {
  await tab.visit("cluster");
  await tab.sees("3 of 3");
  await tab.sees(/State machine kv .* is active/, tab.card("Doctor"));
  await tab.sees(/infra2.* runs Instar \d+\.\d+\.\d+, commit \S+/, tab.card("Doctor"));
  // On a phone, the version is in the menu, which is closed.
  await tab.page.getByText(/^Instar \d+\.\d+\.\d+ \(\S+\)$/).waitFor({ state: "attached" });
  await underLoad(cluster, ["/load/a"], async () => {
    for (const chart of ["Requests per second", "Latency", "Log fsync time"]) {
      await tab.sees(/[1-9]/, tab.card(chart).locator(".first dd"));
    }
  });
  const { header } = /** @type {Api.Status} */ (await cluster.post("maintenance/status"));
  await cluster.post("maintenance/alarm", {
    action: "ACTIVATE",
    memberID: header?.member_id,
    alarm: "NOSPACE",
  });
  await tab.sees("Alarm NOSPACE on infra1");
  await tab.checkAccessible();
  await tab.press("Disarm");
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

  await third.kill();
  await tab.sees("reaches 1 of 3 voters");
  await tab.checkAccessible();
  await tab.visit("keys", { prefix: "/outage/" });
  await tab.page.reload();
  await tab.follow("key");
  await tab.sees("still readable");

  for (const member of [second, third]) member.start();
  await cluster.healthy();
  await tab.page.getByText("No quorum").waitFor({ state: "detached" });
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
