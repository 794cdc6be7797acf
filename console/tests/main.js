// Drives Chromium against clusters of three members. Most flows run twice: without authentication
// on a light desktop, and as root on a dark phone. Arguments select tests by a part of their name.

import { after, before, describe, test } from "node:test";
import "./bytes.js";
import * as access from "./flows/access.js";
import * as members from "./flows/cluster.js";
import * as components from "./flows/components.js";
import * as edits from "./flows/edits.js";
import * as keys from "./flows/keys.js";
import * as leases from "./flows/leases.js";
import * as load from "./flows/load.js";
import * as modules from "./flows/module-changes.js";
import * as unnoticed from "./flows/unnoticed.js";
import * as guards from "./guards.js";
import * as permissions from "./permissions.js";
import * as states from "./states.js";
import { Tab, launch } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";

const FLOWS = [
  members.clusterPageShowsMembersChartsAndAlarms,
  load.loadLeadsFromAClientToItsKeys,
  keys.treeLoadsOneLevelAtATime,
  keys.searchFindsKeysAndValues,
  keys.searchCanBeStopped,
  keys.valuesAreShownInEachFormat,
  keys.watchShowsChanges,
  ...Object.values(edits),
  ...Object.values(leases),
  ...Object.values(access),
  components.moduleIsInstalledConfiguredAndRemoved,
  components.ownModuleIsUploaded,
  components.auditSaysWhoChangedAKey,
  components.shadowRunShowsDifferences,
  components.automaticRollbackIsShown,
  // After its migration, those state machines could not take over.
  components.machineIsUpgradedWithoutAFailedRequest,
  members.historyIsCompactedAndDefragmented,
  members.memberIsAddedPromotedAndRemoved,
  members.replicaAndItsZoneAreShown,
  members.electionAndLostQuorumAreShown,
  members.watchResumesAfterItsMemberIsKilled,
];
const MODES = /** @type {const} */ ([
  {
    name: "open",
    screen: { colorScheme: "light", viewport: { width: 1280, height: 800 } },
    flows: [...Object.values(unnoticed), ...Object.values(modules)],
    guards: [
      ...Object.values(states),
      guards.anotherSiteCanNeitherReadNorWrite,
      guards.authenticationIsEnabledAndDisabled,
    ],
  },
  {
    name: "authenticated",
    screen: { colorScheme: "dark", viewport: { width: 375, height: 740 } },
    flows: [],
    guards: [
      ...Object.values(permissions),
      guards.userSeesOnlyWhatTheirRolesAllow,
      guards.certificateSignsInToAReadOnlyConsole,
    ],
  },
]);

const words = process.argv.slice(2);
const names = MODES.flatMap((mode) =>
  [...FLOWS, ...mode.flows, ...mode.guards].map(({ name }) => `${mode.name}:${name}`),
);
const unmatched = words.find((word) => !names.some((name) => name.includes(word)));
if (unmatched) throw new Error(`${unmatched} selects no test`);
const browser = await launch();
after(() => browser.close());

for (const mode of MODES) {
  const isSelected = (/** @type {{ name: string }} */ { name }) =>
    words.length === 0 || words.some((word) => `${mode.name}:${name}`.includes(word));
  const [flows, checks] = [
    [...FLOWS, ...mode.flows].filter(isSelected),
    mode.guards.filter(isSelected),
  ];
  if (flows.length + checks.length === 0) continue;
  void describe(mode.name, () => {
    const cluster = new Cluster();
    /** @type {Tab} */
    let tab;
    before(async () => {
      await cluster.start();
      if (mode.name === "authenticated") await cluster.enableAuth();
      tab = await Tab.open(browser, cluster.members[0].url, mode.screen);
      await tab.visit("none");
      if (cluster.hasAuth) await tab.signIn("root");
    });
    after(async () => {
      await tab.page.close();
      await cluster.stop();
    });
    for (const flow of flows) {
      test(flow.name, () =>
        tab.run(async () => {
          // The flows share the tab, because loading the page takes longer than most of them.
          await tab.visit("none");
          await tab.sees("There is no such page");
          await flow(tab, cluster);
        }),
      );
    }
    for (const check of checks) test(check.name, () => check(browser, cluster));
  });
}
