// One module: its status and cost, its settings, and the views for calls, data and logs.

import { LONG, call } from "../../api/client.js";
import { digestName } from "../../lib/bytes.js";
import { count, counted, latency, size } from "../../lib/format.js";
import { sentence } from "../../lib/messages.js";
import { go, href } from "../../lib/route.js";
import { mayAdminister, session } from "../../state/session.js";
import { h } from "../../ui/dom.js";
import { button, live, toast } from "../../ui/feedback.js";
import { ask, confirmDanger } from "../../ui/form.js";
import {
  card,
  code,
  facts,
  heading,
  link,
  muted,
  notice,
  row,
  state,
  table,
  tabs,
} from "../../ui/parts.js";
import { logsView } from "./logs.js";
import { componentOf, find, grantList, lacksGrants, missing, statusBadge } from "./parts.js";
import { procedureView } from "./procedure.js";
import { rowsView } from "./rows.js";
import { settingsView } from "./settings.js";

/**
 * @import { Visit } from "../../lib/route.js"
 * @import { Child } from "../../ui/dom.js"
 * @import { Column } from "../../ui/parts.js"
 */

const POLL_MS = 2000;
/** @type {Column[]} */
const COLUMNS = [
  "Export",
  ["Runs", "number"],
  ["Failures", "number"],
  ["Time per run", "number"],
  ["Fuel per run", "number wide"],
];

/** @param {Api.Module} module */
function remove({ name, usage }) {
  const { private_rows = 0, timers = 0, private_bytes } = usage?.contents ?? {};
  const data = `${counted(private_rows, "private row")} and ${counted(timers, "timer")}, ${size(private_bytes)}`;
  const text = [
    "Deletes the module with its settings and all that it has stored, such as a queue's jobs",
    usage?.contents && [": ", h("strong", "", data)],
    ". Keys that it wrote remain.",
  ];
  return confirmDanger(`Remove ${name}`, "Remove", text, async () => {
    await call("Module/Remove", { name }, LONG);
    toast(`${name} is removed.`);
  });
}

/** @param {Api.Modules} listed @param {Api.Module} module */
function rollBack(listed, { name, rollback }) {
  const { digest = "", has_migrated } = rollback ?? {};
  const version = componentOf(listed, digest)?.version ?? "";
  const text = [
    h(
      "p",
      "",
      `Activates version ${version} again, with the grants and settings that it had. Private rows stay as they are.`,
    ),
    h("p", "hint", code(digestName(digest))),
    has_migrated && notice("warn", "The current version may have converted the rows"),
  ];
  return ask({ title: `Roll back ${name}`, verb: "Roll back" }, text, async () => {
    await call("Module/Rollback", { name, expected_previous: digest }, LONG);
    toast(`${name} is rolled back.`);
  });
}

/** @param {Api.Modules} listed @param {Api.Module} module @param {() => unknown} refresh */
function actions(listed, module, refresh) {
  const { name, digest, enabled, settings_version: expected_settings_version = "" } = module;
  const disable = () =>
    confirmDanger(
      `Disable ${name}`,
      "Disable",
      "Requests bypass it, and calls fail. Its data is kept.",
      () => call("Module/Disable", { name }),
    );
  const activate = () =>
    call("Module/Activate", { name, digest, expected_settings_version }, LONG).then(refresh);
  return [
    module.rollback && button("Roll back", () => rollBack(listed, module).then(refresh), "small"),
    enabled && module.activation_failure && button("Try again", activate, "small"),
    enabled && button("Disable", () => disable().then(refresh), "small risky"),
    !enabled &&
      button("Remove", async () => (await remove(module)) && go("#/modules"), "small risky"),
    !enabled && button("Enable", activate, "small primary"),
  ];
}

/** Why an enabled module may not do what its operator expects. @param {Api.Module} module */
function limitations(module) {
  const { activation_failure: failure, settings } = module;
  return [
    failure && notice("bad", "Its activation has stopped", sentence(failure)),
    lacksGrants(module) &&
      notice("warn", "It has no grant", "It sees no key, so it checks and records no write."),
    settings?.warn_only &&
      notice("warn", "It rejects nothing", "It only logs the requests that it would reject."),
  ];
}

/** @param {Api.Module} module @param {() => unknown} refresh */
function missedReactions({ name, missed_reactions: missed }, refresh) {
  if (!missed) return false;
  const [first, revision] = [missed.first_revision, missed.last_revision];
  const where =
    first === revision ? `At revision ${first}` : `From revision ${first} to ${revision}`;
  const acknowledge = () => call("Module/Acknowledge", { name, revision }).then(refresh);
  return notice(
    "bad",
    counted(missed.count, "missed reaction"),
    `${where}: ${missed.reason ?? ""}. The keys and rows that the module derives may be wrong. `,
    mayAdminister() && button("Acknowledge", acknowledge, "small"),
  );
}

/** @param {Api.ModuleWork[]} works */
function cost(works) {
  const rows = works
    .filter((work) => work.runs)
    .map((work) => {
      const perRun = (/** @type {Api.Int | undefined} */ all) =>
        Number(all ?? 0) / Number(work.runs);
      const figures = [
        count(work.runs),
        count(work.failures),
        latency(perRun(work.time_us) / 1e6),
        count(Math.round(perRun(work.fuel))),
      ];
      return row(COLUMNS, work.export, [code(work.export), ...figures]);
    });
  const content =
    rows.length > 0 ? table("Cost", COLUMNS, rows) : state("clock", "It has not run yet");
  return card("Cost", muted("On this member, since it started"), content);
}

/** @param {string} name @param {AbortSignal} signal */
function overview(name, signal) {
  const view = live(
    signal,
    () => POLL_MS,
    async () => {
      const [{ module, listed }, { works = [] }] = await Promise.all([
        find(name, signal),
        call("Module/Statistics", {}, { signal }),
      ]);
      if (!module) return missing();
      const component = componentOf(listed, module.digest);
      const about = facts([
        ["Version", component?.version],
        ["Size", size(component?.size_bytes)],
        ["Grants", grantList(module)],
        ["Mount", module.settings?.mount ? code(module.settings.mount) : "None"],
        ["Digest", code(digestName(module.digest))],
      ]);
      const failures = module.failures
        ? `${counted(module.failures, "failure")} in a row`
        : "Last failure";
      return [
        module.enabled && limitations(module),
        missedReactions(module, view.refresh),
        module.last_failure &&
          notice(module.failures ? "bad" : "info", failures, module.last_failure),
        card(
          ["Status ", statusBadge(module)],
          mayAdminister() && !module.removing && actions(listed, module, view.refresh),
          about,
        ),
        cost(works.filter((work) => work.name === name)),
      ];
    },
  );
  return view.element;
}

/** @type {[id: string, name: string, view: (name: string, signal: AbortSignal) => Child][]} */
const VIEWS = [
  ["", "Overview", overview],
  ["settings", "Settings", settingsView],
  ["call", "Call and query", procedureView],
  ["rows", "Private data", rowsView],
  ["logs", "Logs", logsView],
];

/** @param {Visit} visit */
export function modulePage({ query, signal }) {
  const name = query.get("name") ?? "";
  const views = VIEWS.filter(([id]) => session.isRoot || id === "call");
  const [shown, , view] = views.find(([id]) => id === query.get("view")) ?? views[0];
  const links = tabs(
    views.map(([id, text]) => [
      text,
      href("modules/module", { name, view: id || undefined }),
      id === shown,
    ]),
  );
  return [
    heading(name, link("#/modules", "All modules")),
    links,
    h("div", "stack", view(name, signal)),
  ];
}
