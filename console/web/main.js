// Starts the console: signs the user in, and shows the page that the address names.
//
//   main > pages > ui > state > api > lib
//
// Each folder imports only those to its right. The console keeps no state on the server.

import { credentials } from "./api/client.js";
import { isOutage, messageOf } from "./api/error.js";
import { sentence } from "./lib/messages.js";
import { current, go } from "./lib/route.js";
import { poll, sleep } from "./lib/time.js";
import { accessPage } from "./pages/access/access.js";
import { clusterPage } from "./pages/cluster/cluster.js";
import { createPage, editPage } from "./pages/keys/edit.js";
import { historyPage } from "./pages/keys/history.js";
import { keyPage } from "./pages/keys/key.js";
import { searchPage } from "./pages/keys/search.js";
import { treePage } from "./pages/keys/tree.js";
import { watchPage } from "./pages/keys/watch.js";
import { leasePage, leasesPage } from "./pages/leases/leases.js";
import { locksPage } from "./pages/leases/locks.js";
import { loadPage } from "./pages/load.js";
import { machinesPage } from "./pages/machines/machines.js";
import { modulePage } from "./pages/modules/module.js";
import { modulesPage } from "./pages/modules/modules.js";
import { Shell } from "./pages/shell.js";
import { signIn } from "./pages/sign-in.js";
import { cluster, followCluster, hasQuorum, onCluster } from "./state/cluster.js";
import { identify, loadSession, session, standing } from "./state/session.js";
import { followTraffic } from "./state/traffic.js";
import { failure, toast } from "./ui/feedback.js";
import { heading, link, loading, state } from "./ui/parts.js";

/** @import { Visit } from "./lib/route.js" @import { Child } from "./ui/dom.js" */

const RETRY_MS = 2000;
const IDENTIFY_MS = 3000;

/** @type {Record<string, (visit: Visit) => Child>} */
const PAGES = {
  "cluster": clusterPage,
  "load": loadPage,
  "keys": treePage,
  "keys/search": searchPage,
  "keys/watch": watchPage,
  "keys/key": keyPage,
  "keys/history": historyPage,
  "keys/edit": editPage,
  "keys/new": createPage,
  "leases": leasesPage,
  "leases/lease": leasePage,
  "locks": locksPage,
  "machines": machinesPage,
  "modules": modulesPage,
  "modules/module": modulePage,
  "access": accessPage,
};

function notFound() {
  const advice = ["The link may be incomplete. ", link("#/cluster", "Go to the cluster page")];
  return [heading("Page not found", ""), state("search", "There is no such page", advice)];
}

const shell = new Shell();
let leaving = new AbortController();
let shownFor = "";

function showPage() {
  leaving.abort();
  leaving = new AbortController();
  const visit = { ...current(), signal: leaving.signal };
  shownFor = standing(visit.path);
  shell.show(visit.path, (Object.hasOwn(PAGES, visit.path) ? PAGES[visit.path] : notFound)(visit));
}

/** Without a quorum, the user's roles are unknown and the pages offer everything. */
async function identifyIfPossible() {
  try {
    if (!cluster.error && hasQuorum()) await identify();
  } catch (error) {
    if (isOutage(error) || session.isIdentified) return;
    session.isIdentified = true;
    toast(`Your roles could not be read. ${sentence(messageOf(error))}`, "bad");
  }
}

credentials.ask = signIn;
shell.show("", loading());
for (;;) {
  try {
    await loadSession();
    break;
  } catch (error) {
    shell.show("", failure(error));
    await sleep(RETRY_MS);
  }
}
await followCluster();
await identifyIfPossible();
followTraffic();
onCluster(() => shell.update());
addEventListener("hashchange", showPage);
showPage();
await sleep(IDENTIFY_MS);
void poll(async () => {
  await identifyIfPossible();
  // Loading the page again would close a dialog, with what the user has typed.
  if (standing(current().path) !== shownFor && !document.querySelector("dialog")) go();
  return IDENTIFY_MS;
});
