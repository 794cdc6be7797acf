// The operations on members and on the data. Each first says what will happen, and shows the
// command that does the same.

import { LONG, call } from "../../api/client.js";
import { count, counted, hexId, size } from "../../lib/format.js";
import { cluster, leader, memberName, members, quorum, self } from "../../state/cluster.js";
import { fill, h } from "../../ui/dom.js";
import { toast } from "../../ui/feedback.js";
import { ask, checkbox, field, input } from "../../ui/form.js";
import { block, notice } from "../../ui/parts.js";

/** @import { Child } from "../../ui/dom.js" */

/**
 * Quotes a word for a shell. A member's name and URLs can be any text.
 * @param {string} word
 */
const quoted = (word) =>
  /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;

/** @param {string[]} words @param {Api.MemberStatus} [at] The member that must get the request. */
function command(words, at = self()) {
  const endpoints = `--endpoints=${at?.member.clientURLs?.[0] ?? location.origin}`;
  const shown = block(
    "Equivalent command",
    ["instarctl", endpoints, ...words].map(quoted).join(" "),
  );
  shown.classList.add("wrap", "command");
  return shown;
}

/**
 * @param {string} title @param {string} verb @param {Child} effect @param {Child} more
 * @param {() => Promise<unknown>} action
 */
function confirm(title, verb, effect, more, action, kind = "primary") {
  return ask({ title, verb, kind }, [h("p", "", effect), more], action);
}

/**
 * What the quorum will be with more or fewer voters.
 * @param {number} added @param {number} addedReachable
 */
function quorumAfter(added, addedReachable) {
  const [voters, reachable] = [quorum().voters + added, quorum().reachable + addedReachable];
  const needed = Math.floor(voters / 2) + 1;
  const margin =
    reachable < needed
      ? `only ${reachable} can be reached, so writes stop`
      : `it tolerates ${counted(reachable - needed, "failure")}`;
  return `The cluster then has ${counted(voters, "voter")} and needs ${needed} for a quorum: ${margin}.`;
}

/** @param {Api.Int} id */
export function transferLeadership(id) {
  const effect = `${memberName(id)} becomes the leader. Writes pause for a moment. Leader priorities are then ignored for 10 minutes.`;
  const same = command(["move-leader", hexId(id)], leader());
  return confirm("Transfer leadership", "Transfer", effect, same, async () => {
    await call("Cluster/TransferLeader", { target_id: id });
    toast(`${memberName(id)} is now the leader.`);
  });
}

/** @param {string} name @param {Api.Int} id @param {Api.Member[]} all */
function startFlags(name, id, all) {
  const pairs = all.flatMap(({ ID, peerURLs = [], ...member }) =>
    peerURLs.map((url) => `${ID === id ? name : (member.name ?? "")}=${url}`),
  );
  const flags = [
    `--name=${name}`,
    `--initial-advertise-peer-urls=${all.find(({ ID }) => ID === id)?.peerURLs?.join(",")}`,
    `--initial-cluster=${pairs.join(",")}`,
    "--initial-cluster-state=existing",
  ];
  return flags.map(quoted).join(" \\\n");
}

const ROLE_EFFECTS = {
  "--learner":
    "A learner gets the data but does not vote, so the quorum stays as it is. Promote it once it has caught up.",
  "--replica": "A replica serves clients but never votes, so it delays no write.",
};

export async function addMember() {
  const [name, url] = [
    input({ required: true }),
    input({ required: true, placeholder: "https://10.0.0.4:2380" }),
  ];
  const learner = checkbox("Add it as a learner", true);
  const replica = checkbox("Add it as a replica", false);
  const preview = h("div", "stack");
  const describe = () => {
    learner.box.disabled = replica.box.checked;
    const role = replica.box.checked ? "--replica" : learner.box.checked && "--learner";
    const effect = role
      ? ROLE_EFFECTS[role]
      : `It counts as a failed voter until it is started. ${quorumAfter(1, 0)}`;
    const words = ["member", "add", name.value || "NAME", `--peer-urls=${url.value || "URL"}`];
    fill(preview, h("p", "", effect), command(role ? [...words, role] : words));
  };
  name.oninput = url.oninput = learner.box.onchange = replica.box.onchange = describe;
  describe();
  let flags = "";
  const roles = [learner.element, replica.element];
  const fields = [field("Name", name), field("Peer URL", url), ...roles, preview];
  const isAdded = await ask({ title: "Add a member", verb: "Add" }, fields, async () => {
    const urls = url.value.split(",").map((it) => it.trim());
    const added = replica.box.checked
      ? await call("Cluster/AddReplica", { peer_urls: urls })
      : await call("Cluster/MemberAdd", { peerURLs: urls, isLearner: learner.box.checked });
    flags = startFlags(name.value, added.member.ID, added.members);
  });
  if (!isAdded) return;
  const shown = block("Flags of the new member", flags);
  shown.classList.add("wrap", "command");
  const text = `Start ${name.value} with an empty data directory, its listen URLs and these flags.`;
  const texts = { title: "The member is added", verb: "Done", isFinal: true };
  await ask(texts, [h("p", "", text), shown], () => {});
}

/** @param {Api.MemberStatus} of */
export function promoteMember({ member: { ID }, reachable }) {
  const effect = `${memberName(ID)} becomes a voter, if it has caught up. ${quorumAfter(1, reachable ? 1 : 0)}`;
  const same = command(["member", "promote", hexId(ID)]);
  return confirm("Promote a learner", "Promote", effect, same, async () => {
    await call("Cluster/MemberPromote", { ID });
    toast(`${memberName(ID)} is now a voter.`);
  });
}

/** @param {Api.MemberStatus} of */
export function removeMember({ member: { ID, isLearner }, reachable }) {
  const name = memberName(ID);
  const effect = [
    `${name} stops, and can only join again with an empty data directory. `,
    !isLearner && quorumAfter(-1, reachable ? -1 : 0),
  ];
  const isOwn = ID === self()?.member.ID;
  const more = [
    isOwn && notice("warn", "It serves this page", "Continue on another member afterwards."),
    command(["member", "remove", hexId(ID)]),
  ];
  const remove = async () => {
    await call("Cluster/MemberRemove", { ID });
    cluster.isRemoved = isOwn;
    toast(`${name} is removed.`);
  };
  return confirm("Remove a member", "Remove", effect, more, remove, "danger");
}

export function compact() {
  const current = self()?.status?.header?.revision ?? "1";
  const revision = input({
    required: true,
    pattern: "[0-9]+",
    inputmode: "numeric",
    value: current,
  });
  const same = h("div");
  revision.oninput = () => fill(same, command(["compaction", revision.value]));
  revision.dispatchEvent(new Event("input"));
  const effect =
    "All history before this revision is removed for good, and its space becomes free. Current keys stay. Clients that read or watch from an earlier revision must start again.";
  const more = [field("Revision", revision, `The current revision is ${count(current)}.`), same];
  const run = async () => {
    await call("KV/Compact", { revision: revision.value });
    toast(`The history before revision ${count(revision.value)} is being removed.`);
  };
  return confirm("Compact the history", "Compact", effect, more, run, "danger");
}

/** A member defragments only itself, and the page may call no other. */
export function defragment() {
  const { member, status } = self() ?? {};
  const unused = Number(status?.dbSize ?? 0) - Number(status?.dbSizeInUse ?? 0);
  const effect = [
    `${member?.name} copies its data to a new file, which returns about ${size(unused)} to the file system. It keeps serving clients, and needs room for the copy.`,
    members().length > 1 && " For the other members, use their consoles or add --cluster.",
  ];
  return confirm("Defragment this member", "Defragment", effect, command(["defrag"]), async () => {
    await call("Maintenance/Defragment", {}, LONG);
    toast(`${member?.name} is defragmented.`);
  });
}

/** @type {Record<string, string | undefined>} */
const DISARMING = {
  NOSPACE: "The cluster accepts writes again. If it is still over its quota, the alarm returns.",
  CORRUPT: "The member discards its state, and installs that of the leader.",
};

/** @param {Api.Int} memberID @param {string} name */
export function disarm(memberID, name) {
  const effect = [
    DISARMING[name] ?? "The alarm returns if its cause is not fixed.",
    " The command disarms all alarms.",
  ];
  const title = `Disarm ${name} on ${memberName(memberID)}`;
  return confirm(title, "Disarm", effect, command(["alarm", "disarm"]), async () => {
    await call("Maintenance/Alarm", {
      action: "DEACTIVATE",
      memberID,
      alarm: Number(name) || name,
    });
    toast("The alarm is disarmed.");
  });
}
