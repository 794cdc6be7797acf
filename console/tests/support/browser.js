// A Chromium tab on the console. It records what must never happen: a script error, a violation of
// the content security policy, a request to another origin, or a dialog opened by injected script.

import assert from "node:assert/strict";
import fs from "node:fs";
import path from "node:path";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { PASSWORD, TIMEOUT_MS, eventually, provided } from "./cluster.js";

/** @import { Browser, BrowserContextOptions, Locator, Page } from "playwright-core" */

/** Runs script if it is ever parsed as HTML, in an element or in an attribute. It has no slash. */
export const MARKUP = `"'><img src=x onerror=alert(1)><b id=injected>`;

export function launch() {
  const args = ["--disable-gpu", "--host-resolver-rules=MAP * ~NOTFOUND,EXCLUDE 127.*"];
  return chromium.launch({ executablePath: provided("INSTAR_CHROMIUM"), args });
}

export class Tab {
  /** @type {string[]} */
  faults = [];

  /** @param {Page} page @param {string} origin */
  constructor(page, origin) {
    this.page = page;
    this.origin = origin;
    this.main = page.getByRole("main");
    this.dialog = page.getByRole("dialog");
    page.setDefaultTimeout(TIMEOUT_MS);
    page.on("pageerror", (error) => this.faults.push(String(error.stack)));
    page.on("console", (message) => {
      if (/Content.Security.Policy|Trusted/i.test(message.text())) this.faults.push(message.text());
    });
    page.on("request", (request) => {
      if (new URL(request.url()).origin !== this.origin)
        this.faults.push(`request to ${request.url()}`);
    });
    page.on("dialog", (dialog) => {
      if (dialog.type() !== "beforeunload") this.faults.push(`dialog: ${dialog.message()}`);
      void dialog.accept();
    });
  }

  /** @param {Browser} browser @param {string} origin @param {BrowserContextOptions} options */
  static async open(browser, origin, options) {
    const context = await browser.newContext({ reducedMotion: "reduce", ...options });
    return new Tab(await context.newPage(), origin);
  }

  /** @param {string} route @param {Record<string, string>} [query] */
  async visit(route, query = {}) {
    await this.page.goto(`${this.origin}/ui/#/${route}?${new URLSearchParams(query).toString()}`);
  }

  /** @param {string} user */
  async signIn(user, password = PASSWORD) {
    const dialog = this.page.getByRole("dialog", { name: "Sign in" });
    await dialog.getByLabel("User").fill(user);
    await dialog.getByLabel("Password").fill(password);
    await dialog.getByRole("button", { name: "Sign in" }).click();
    if (password === PASSWORD) await dialog.waitFor({ state: "detached" });
  }

  /** @param {string | RegExp} name @param {Locator} [within] */
  press(name, within = this.main) {
    return within.getByRole("button", { name, exact: true }).click();
  }

  /** @param {string | RegExp} name */
  follow(name) {
    return this.main.getByRole("link", { name, exact: true }).first().click();
  }

  /**
   * Submits the open dialog, and waits until it has closed.
   * @param {string | RegExp} verb
   */
  async confirm(verb) {
    const open = await this.dialog.elementHandle();
    await this.press(verb, this.dialog);
    // The page acts on the result when it removes the dialog, which is later than hiding it.
    await eventually(() => open?.evaluate((dialog) => !dialog.isConnected));
  }

  /** @param {string | RegExp} text @param {Locator} [within] */
  sees(text, within = this.page.locator("body")) {
    return within.getByText(text).filter({ visible: true }).first().waitFor();
  }

  /**
   * The table row that contains a text.
   * @param {string | RegExp} hasText
   */
  row(hasText) {
    return this.main.getByRole("row").filter({ hasText });
  }

  /**
   * The card whose title contains a text.
   * @param {string | RegExp} hasText
   */
  card(hasText) {
    return this.main.locator("section").filter({ has: this.page.locator("h2", { hasText }) });
  }

  /**
   * Returns the file that `start` makes the browser save.
   * @param {() => Promise<unknown>} start
   */
  async download(start) {
    const [download] = await Promise.all([this.page.waitForEvent("download"), start()]);
    return { name: download.suggestedFilename(), file: await download.path() };
  }

  /**
   * Checks what is on the screen against WCAG and axe's best practices, and that it fits the width.
   */
  async checkAccessible() {
    await this.page
      .locator("body:not(:has(dialog)) .loading")
      .first()
      .waitFor({ state: "detached" });
    await this.page.evaluate(`if (!window.axe) { ${axe.source}\n}`);
    const run = `axe.run({ resultTypes: ["violations"], preload: false }).then((result) => result.violations)`;
    const violations = /** @type {axe.Result[]} */ (await this.page.evaluate(run));
    const lines = violations.flatMap(({ id, nodes }) =>
      nodes.map((it) => `${id}: ${it.html} ${it.failureSummary}`),
    );
    assert.deepEqual(lines, []);
    const overflow = await this.page.evaluate(
      () => document.documentElement.scrollWidth - innerWidth,
    );
    assert.ok(overflow <= 0, `the page is ${overflow} pixels too wide`);
    assert.equal(await this.page.locator("#injected, img[src=x]").count(), 0);
  }

  /**
   * Runs a test in this tab. A failure leaves a screenshot.
   * @param {(tab: Tab) => Promise<void>} test
   */
  async run(test) {
    this.faults = [];
    try {
      await test(this);
      assert.deepEqual(this.faults, []);
    } catch (error) {
      const file = path.join(provided("INSTAR_FILES"), `failure-${Date.now()}.png`);
      fs.writeFileSync(file, await this.page.screenshot({ fullPage: true }));
      const alerts = await this.page.locator("[role=alert], .toast, .state").allInnerTexts();
      console.error({ screenshot: file, faults: this.faults, alerts: alerts.filter(Boolean) });
      throw error;
    }
  }

  /**
   * Runs a test in a tab of its own.
   * @param {Browser} browser @param {string} origin @param {BrowserContextOptions} options
   * @param {(tab: Tab) => Promise<void>} test
   */
  static async once(browser, origin, options, test) {
    const tab = await Tab.open(browser, origin, options);
    await tab.run(test).finally(() => tab.page.context().close());
  }
}

/** @typedef {(tab: Tab, cluster: import("./cluster.js").Cluster) => Promise<void>} Flow */
