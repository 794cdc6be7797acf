// What the console must not show or allow: other users' keys, writes in read-only mode, and
// anything to another site. The cluster has authentication on.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import http from "node:http";
import path from "node:path";
import { Tab } from "./support/browser.js";
import { PASSWORD } from "./support/cluster.js";

/** @import { Browser } from "playwright-core" @import { Cluster } from "./support/cluster.js" */
/** @typedef {(browser: Browser, cluster: Cluster) => Promise<void>} Guard */

/** @type {Guard} */
export async function userSeesOnlyWhatTheirRolesAllow(browser, cluster) {
  await cluster.addUser("alice", "/teams/red/");
  await cluster.putAll([
    ["/teams/red/plan", "shared word"],
    ["/teams/blue/plan", "shared word"],
  ]);
  await Tab.once(browser, cluster.members[0].url, {}, async (tab) => {
    await tab.visit("keys");
    await tab.signIn("alice", "wrong");
    await tab.sees("invalid user ID or password");
    await tab.checkAccessible();
    await tab.signIn("alice");
    await tab.sees("plan", tab.card(/^1 key$/));
    await tab.visit("keys/search", { text: "shared word" });
    await tab.sees("1 match in 1 of 1 key");
    await tab.visit("keys/key", { key: "/teams/blue/plan" });
    await tab.sees("Permission denied");
    await tab.visit("load");
    await tab.sees("This page needs the root role");
    await tab.visit("machines");
    await tab.sees("This page needs the root role");
    await tab.visit("access");
    await tab.sees("/teams/red/");
    assert.equal(await tab.main.getByRole("button").count(), 0);

    await tab.visit("keys/watch", { prefix: "/teams/blue/" });
    await tab.sees("Permission denied");

    // A new password ends the session. The draft must survive that.
    await tab.visit("keys/edit", { key: "/teams/red/plan" });
    await tab.main.getByLabel("Value").fill("draft");
    await tab.press("Review changes");
    await cluster.post("auth/user/changepw", { name: "alice", password: PASSWORD });
    await tab.sees("Your session has expired");
    await tab.signIn("alice");
    await tab.press("Save");
    await tab.sees("Permission denied");
    await tab.sees("draft", tab.main.locator(".insert"));
    assert.equal(await cluster.value("/teams/red/plan"), "shared word");

    // A duplicated tab would have the same token.
    const token = await tab.page.evaluate(() => sessionStorage.getItem("token") ?? "");
    await tab.press("Sign out", tab.page.getByRole("banner"));
    await tab.sees("This cluster requires authentication");
    const request = { method: "POST", headers: { authorization: token }, body: '{"key":"YQ=="}' };
    const ended = await fetch(new URL("/v3/kv/range", tab.page.url()), request);
    assert.equal(ended.status, 401);
  });
}

/**
 * Writes a CA, a server certificate one for the user bob, and one for no user.
 * @param {string} cwd @param {string} host
 */
function makeCertificates(cwd, host) {
  const make = (/** @type {string} */ name, /** @type {string[]} */ ...more) => {
    const files = ["-keyout", `${name}.key`, "-out", `${name}.crt`, "-subj", `/CN=${name}`];
    const key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"];
    execFileSync("openssl", ["req", "-x509", ...key, ...files, ...more], { cwd, stdio: "pipe" });
  };
  const signed = ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"];
  make("ca");
  make("server", ...signed, "-addext", `subjectAltName=IP:${host}`);
  make("bob", ...signed);
  make("stranger", ...signed);
}

/** @type {Guard} */
export async function certificateSignsInToAReadOnlyConsole(browser, cluster) {
  const [member, file] = [
    cluster.members[2],
    (/** @type {string} */ name) => path.join(cluster.directory, name),
  ];
  await cluster.addUser("bob", "/bob/");
  await cluster.post("auth/role/grant", {
    name: "bob",
    perm: { permType: "READWRITE", key: btoa("/bob/notes") },
  });
  await cluster.put("/bob/notes", "for bob");
  makeCertificates(cluster.directory, member.host);
  await member.kill();
  const tls = [
    `--cert-file=${file("server.crt")}`,
    `--key-file=${file("server.key")}`,
    `--trusted-ca-file=${file("ca.crt")}`,
  ];
  member.start([
    `--listen-client-urls=${member.url},${member.tlsUrl}`,
    ...tls,
    "--client-cert-auth",
    "--console-read-only",
  ]);
  await cluster.healthy();
  const clientCertificates = [
    { origin: member.tlsUrl, certPath: file("bob.crt"), keyPath: file("bob.key") },
  ];
  await Tab.once(
    browser,
    member.tlsUrl,
    { clientCertificates, ignoreHTTPSErrors: true },
    async (tab) => {
      await tab.visit("keys");
      await tab.sees("bob", tab.page.getByRole("banner"));
      await tab.sees("Read-only");
      await tab.follow("notes");
      await tab.sees("for bob");
      assert.equal(await tab.main.getByRole("link", { name: "Edit" }).count(), 0);
      await tab.visit("keys/edit", { key: "/bob/notes" });
      await tab.main.getByLabel("Value").fill("changed");
      await tab.press("Review changes");
      await tab.press("Save");
      await tab.sees(/read-only/, tab.main.locator("form"));
      assert.equal(await cluster.value("/bob/notes"), "for bob");
    },
  );
  const stranger = [
    { origin: member.tlsUrl, certPath: file("stranger.crt"), keyPath: file("stranger.key") },
  ];
  const options = { clientCertificates: stranger, ignoreHTTPSErrors: true };
  await Tab.once(browser, member.tlsUrl, options, async (tab) => {
    await tab.visit("access");
    await tab.sees("Authentication is on, and stranger is not a user");
    assert.equal(await tab.page.getByText("Authentication is off").count(), 0);
  });
}

/**
 * Needs a cluster without authentication, where nothing else would stop the requests.
 * @type {Guard}
 */
export async function anotherSiteCanNeitherReadNorWrite(browser, cluster) {
  const { host, url } = cluster.members[0];
  const site = http.createServer((_, response) => response.end("<!doctype html>another site"));
  await once(site.listen(12382, host), "listening");
  const page = await browser.newPage();
  try {
    await page.goto(`http://${host}:12382/`);
    const outcomes = await page.evaluate(async (ui) => {
      const request = { key: btoa("/from-another-site") };
      const body = JSON.stringify(request);
      const put = JSON.stringify({ success: [{ request_put: request }] });
      const attempts = [
        fetch(`${ui}api/etcdserverpb.KV/Range`, { method: "POST", body }),
        fetch(`${ui}main.js`),
        fetch(`${ui}api/etcdserverpb.KV/Txn`, { method: "POST", body: put, mode: "no-cors" }),
      ];
      return (await Promise.allSettled(attempts)).map((outcome) => outcome.status);
    }, `${url}/ui/`);
    assert.deepEqual(outcomes.slice(0, 2), ["rejected", "rejected"]);
    assert.equal(await cluster.get("/from-another-site"), undefined);

    const refused = page.waitForEvent("console", (message) =>
      message.text().includes("frame-ancestors"),
    );
    await page.setContent(`<iframe src="${url}/ui/"></iframe>`);
    await refused;
  } finally {
    await page.close();
    site.close();
  }
}

/**
 * Needs a cluster without authentication, and leaves it that way.
 * @type {Guard}
 */
export async function authenticationIsEnabledAndDisabled(browser, cluster) {
  await Tab.once(browser, cluster.members[0].url, {}, async (tab) => {
    await tab.visit("access");
    await tab.press("Enable authentication");
    await tab.press("Enable", tab.dialog);
    await tab.sees("Root user does not exist", tab.dialog);
    await cluster.addUser("root");
    await Promise.all([tab.page.waitForEvent("load"), tab.press("Enable", tab.dialog)]);
    await tab.signIn("root");
    await assert.rejects(cluster.get("any"), /user name is empty/);
    await tab.press("Disable authentication");
    await Promise.all([tab.page.waitForEvent("load"), tab.press("Disable", tab.dialog)]);
    await tab.sees("Authentication is off");
    assert.equal(await cluster.get("any"), undefined);
  });
}
