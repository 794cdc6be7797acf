// Downloads a backup. The request is a plain form, so that the browser streams the file to disk.

import { credentials } from "../../api/client.js";
import { cluster, hasQuorum } from "../../state/cluster.js";
import { identify, session } from "../../state/session.js";
import { h } from "../../ui/dom.js";
import { ask } from "../../ui/form.js";

/** The form has a tab of its own, so that a late refusal cannot replace the console. */
function send() {
  const token = h("input", { type: "hidden", name: "token", value: credentials.token() });
  const attributes = {
    method: "post",
    action: "api/backup",
    target: "_blank",
    rel: "opener",
    hidden: true,
  };
  const form = h("form", attributes, token);
  document.body.append(form);
  form.submit();
  form.remove();
}

export async function downloadBackup() {
  if (cluster.error) throw new Error("The member serves no backup at the moment.");
  if (!hasQuorum()) {
    const text =
      "Without a quorum, the backup is this member's copy. It may lack the latest writes.";
    return ask({ title: "Download backup", verb: "Download" }, h("p", "", text), send);
  }
  // This also renews an expired token, which the form could not.
  await identify();
  if (!session.isRoot) throw new Error("A backup needs the root role, which you no longer have.");
  return send();
}
