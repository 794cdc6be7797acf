// Takes the screenshots of docs/console.md, of a real cluster with sample data, into a directory.

import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { install, upload } from "./flows/components.js";
import { Tab, launch } from "./support/browser.js";
import { Cluster, base64, provided } from "./support/cluster.js";
import { pod } from "./support/kubernetes.js";
import { underLoad } from "./support/load.js";

const KEY = "/config/checkout/deployment";
const CHART_MS = 100_000;
const [directory] = process.argv.slice(2);

/** @param {number} replicas @param {string} version */
function deployment(replicas, version) {
  const limits = { cpu: "500m", memory: "256Mi" };
  return JSON.stringify({
    service: "checkout",
    version,
    replicas,
    canary: false,
    limits,
    zones: ["a", "b"],
  });
}

/** @param {Cluster} cluster */
async function addData(cluster) {
  for (const [service, length] of Object.entries({ cart: 12, checkout: 8, search: 1200 })) {
    const address = (/** @type {number} */ at) =>
      JSON.stringify({
        address: `10.0.4.${at}:8080`,
        status: at % 50 === 7 ? "draining" : "ready",
      });
    await cluster.putAll(
      Array.from({ length }, (_, at) => [`/services/${service}/node-${at}`, address(at)]),
    );
    await cluster.put(`/config/${service}/flags`, "tracing: true\nretries: 3\n");
    await cluster.put(
      `/registry/pods/shop/${service}-0`,
      pod(`${service}-0`, "shop", { app: service }),
    );
  }
  for (const value of [deployment(2, "4.1.0"), deployment(3, "4.1.0"), deployment(5, "4.2.0")])
    await cluster.put(KEY, value);
  for (const [at, ttl] of [600, 900, 1800].entries()) {
    const lease = await cluster.lease(ttl);
    const id = BigInt(lease).toString(16);
    await cluster.put(`/elections/scheduler/${id}`, `scheduler-${at}`, lease);
    if (at < 2) await cluster.post("kv/put", { key: base64(`/locks/migration/${id}`), lease });
  }
  await cluster.addUser("checkout", "/config/checkout/");
  await cluster.addUser("monitoring", "/services/");
}

/**
 * Runs `during` while three services use the cluster, of which one lists in a loop.
 * @param {Cluster} cluster @param {() => Promise<void>} during
 */
async function withListLoop(cluster, during) {
  let isRunning = true;
  const list = { key: base64("/services/"), range_end: base64("/services0") };
  /** @type {[agent: string, route: string, request: object, pauseMs: number][]} */
  const services = [
    ["gateway/2.4.0", "kv/range", list, 5],
    ["checkout/4.2.0", "kv/range", { key: base64(KEY) }, 20],
    ["cart/1.9.3", "kv/put", { key: base64("/sessions/cart"), value: base64("x".repeat(900)) }, 50],
  ];
  const clients = services.map(async ([agent, route, request, pauseMs], at) => {
    for (; isRunning; await sleep(pauseMs))
      await cluster.post(route, request, cluster.members[at], agent);
  });
  await Promise.all([...clients, during().finally(() => (isRunning = false))]);
}

/** @param {Tab} tab @param {string} name */
async function shoot(tab, name) {
  await tab.page.locator(".loading, .toast").first().waitFor({ state: "detached" });
  await tab.page.mouse.move(0, 0);
  await tab.page.screenshot({ path: path.join(directory, `${name}.png`) });
}

/** @param {Tab} tab @param {Cluster} cluster */
async function shootAll(tab, cluster) {
  await tab.visit("cluster");
  await tab.signIn("root");
  await install(tab, "audit", { Grants: "/config/" });
  await addData(cluster);
  await tab.visit("machines");
  await upload(tab, "kv-1.1.8.wasm");
  await tab.sees("Ready", tab.card(/^kv 1\.1/).locator("[aria-current]"));
  await tab.page.reload();
  const clients = ["a", "b"].map((name) => `/sessions/${name}`);
  await underLoad(
    cluster,
    clients,
    () =>
      withListLoop(cluster, async () => {
        await sleep(CHART_MS / 2);
        await cluster.post("kv/compaction", {
          revision: (await cluster.get(KEY))?.create_revision,
        });
        await sleep(CHART_MS / 2);
        await shoot(tab, "machines");
        await tab.visit("cluster");
        await tab.sees("Doctor");
        await shoot(tab, "cluster");
        await tab.visit("load");
        await shoot(tab, "load");
      }),
    () => 100 + 50 * Math.sin(Date.now() / 6000),
  );

  await tab.visit("keys");
  for (const prefix of ["/config/", "/config/checkout/", "/services/"])
    await tab.press(`Contents of ${prefix}`);
  await tab.sees("search/", tab.row("1,200"));
  await shoot(tab, "keys");
  await tab.visit("locks");
  await shoot(tab, "locks");
  await tab.visit("modules");
  await shoot(tab, "modules");
  await tab.page.emulateMedia({ colorScheme: "dark" });
  await tab.visit("keys/history", { key: KEY });
  await tab.sees("4.2.0");
  await shoot(tab, "history");
  await tab.visit("access");
  await shoot(tab, "access");
}

// The data is on a disk, so that the chart of fsync times shows something.
const [browser, cluster] = [await launch(), new Cluster(provided("INSTAR_FILES"))];
await cluster.start();
await cluster.enableAuth();
const tab = await Tab.open(browser, cluster.members[0].url, {
  viewport: { width: 1280, height: 900 },
});
await tab
  .run(() => shootAll(tab, cluster))
  .finally(() => Promise.all([browser.close(), cluster.stop()]));
