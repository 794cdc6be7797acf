// States of a member or a browser that the other tests do not reach.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import path from "node:path";
import readline from "node:readline";
import { upload } from "./flows/components.js";
import { numbered } from "./flows/keys.js";
import { Tab } from "./support/browser.js";
import { Cluster, provided } from "./support/cluster.js";

/** @import { Guard } from "./guards.js" */

/** @type {Guard} */
export async function sevenWatchingTabsAllWork(browser, cluster) {
  const { url } = cluster.members[0];
  await Tab.once(browser, url, {}, async (first) => {
    const tabs = [first];
    while (tabs.length < 7) tabs.push(new Tab(await first.page.context().newPage(), url));
    for (const tab of tabs) {
      await tab.visit("keys/watch", { prefix: "/tabs/" });
      await tab.main.getByText("Live", { exact: true }).waitFor();
    }
    await cluster.put("/tabs/key", "v");
    for (const tab of tabs) await tab.sees(/^1 change$/);
    await first.visit("cluster");
    await first.sees("3 of 3");
  });
}

/** @type {Guard} */
export async function firstMemberAfterAPowerCutNamesTheOthers(browser, cluster) {
  const [first, ...others] = cluster.members;
  for (const member of cluster.members) await member.kill();
  first.start();
  await first.listening();
  await Tab.once(browser, first.url, {}, async (tab) => {
    await tab.visit("cluster");
    await tab.sees("No quorum");
    for (const { name } of others) await tab.sees(new RegExp(`waiting for .*${name}`));
    for (const member of others) member.start();
    await tab.sees("3 of 3");
  });
  await cluster.healthy();
}

/** @type {Guard} */
export function failedDryRunAndStoppedMigrationAreShown(browser) {
  return Cluster.single(async (cluster, member) => {
    await cluster.start();
    await Tab.once(browser, member.url, {}, async (tab) => {
      await tab.visit("machines");
      await upload(tab, "kv-failing-migration.wasm");
      await tab.press("Activate");
      await tab.confirm("Activate");
      // Its migration fails on more than 2,000 keys.
      await cluster.putAll(numbered("/keys/", 2100, "v"));
      await tab.press("Finalise");
      await tab.press("Finalise", tab.dialog);
      await tab.sees("instarctl machine finalise --force", tab.dialog);
      await tab.press("Cancel", tab.dialog);
      await tab.sees("the last key is too much", tab.main.locator(".voters"));
      cluster.instarctl("machine", "finalise", "--force");
      await tab.sees("The migration has stopped");
      await tab.checkAccessible();
    });
  });
}

/** @type {Guard} */
export function refusedUploadSaysWhy(browser) {
  return Cluster.single(async (cluster, member) => {
    // A member that other hosts could reach refuses uploads.
    member.start([`--listen-client-urls=${member.url},http://0.0.0.0:0`]);
    await cluster.healthy();
    await Tab.once(browser, member.url, {}, async (tab) => {
      await tab.visit("machines");
      await tab.press("Upload");
      const file = path.join(provided("INSTAR_FILES"), "kv-differing.wasm");
      await tab.dialog.getByLabel("Component").setInputFiles(file);
      await tab.press("Upload", tab.dialog);
      await tab.sees("--machine-upgrades", tab.dialog);
    });
  });
}

/** @type {Guard} */
export function jwtSignsInThroughInstarctl(browser) {
  return Cluster.single(async (cluster, member) => {
    const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
    const key = path.join(cluster.directory, "jwt.key");
    fs.writeFileSync(key, privateKey.export({ type: "sec1", format: "pem" }));
    member.flags.push(`--auth-token=jwt,sign-method=ES256,priv-key=${key},ttl=1h`);
    await cluster.start();
    await cluster.enableAuth();
    const words = ["console", `--endpoints=${member.url}`];
    const proxy = spawn(`${provided("INSTAR_SERVER")}ctl`, words, {
      stdio: ["ignore", "pipe", "ignore"],
    });
    try {
      const address = String((await once(readline.createInterface(proxy.stdout), "line"))[0]);
      await Tab.once(browser, new URL(address).origin, {}, async (tab) => {
        await tab.page.goto(`${address}#/access`);
        await tab.signIn("root");
        await tab.sees("Disable authentication");
        assert.match(
          await tab.page.evaluate(() => sessionStorage.getItem("token") ?? ""),
          /^ey.*\..*\./,
        );
        await cluster.post("auth/disable");
        await tab.sees("Any client can read and change everything");
      });
    } finally {
      proxy.kill();
    }
  });
}
