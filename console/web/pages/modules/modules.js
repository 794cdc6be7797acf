// The installed modules with their cost, and installation from the standard library or a file.

import { LONG, call, chunks, download } from "../../api/client.js";
import { fromFile } from "../../lib/bytes.js";
import { count, latency } from "../../lib/format.js";
import { go, href } from "../../lib/route.js";
import { sleep } from "../../lib/time.js";
import { mayAdminister, session } from "../../state/session.js";
import { h } from "../../ui/dom.js";
import { button, live, toast } from "../../ui/feedback.js";
import { ask, chosenFile, field, form, input, submit } from "../../ui/form.js";
import { icon } from "../../ui/icons.js";
import { badge, card, heading, link, row, state, table } from "../../ui/parts.js";
import { grantList, statusBadge, total } from "./parts.js";
import { activationForm } from "./settings.js";

/** @import { Visit } from "../../lib/route.js" @import { Column } from "../../ui/parts.js" */

const POLL_MS = 2000;
const COMPILE_POLL_MS = 250;
const LEAD = "Modules validate writes, react to them and serve calls, inside the transaction.";
/** @type {Column[]} */
const COLUMNS = [
  "Module",
  "Status",
  ["Grants", "wide"],
  ["Runs", "number"],
  ["Failures", "number"],
  ["Time", "number wide"],
];

/**
 * Uploads a component, and waits until a voter has compiled it. Only then is its name known.
 * @param {Blob} file @param {AbortSignal} signal
 */
async function put(file, signal) {
  const { digest } = await call("Module/Put", chunks(await fromFile(file)), LONG);
  for (;;) {
    const { components = [], modules = [] } = await call("Module/List", {}, { signal });
    const component = components.find((it) => it.digest === digest);
    if (!component) throw new Error("The upload was replaced by a later one. Upload it again.");
    const { name, refusal } = component;
    if (refusal) throw new Error(refusal);
    if (name) return { name, digest, module: modules.find((module) => module.name === name) };
    await sleep(COMPILE_POLL_MS, signal);
  }
}

/**
 * @param {string} name @param {Api.Module | undefined} module Its installed version.
 * @param {(signal: AbortSignal) => Promise<{ digest: Api.Base64 }>} uploaded
 */
async function activate(name, module, uploaded) {
  const { fields, read } = activationForm(name, module);
  const waiting = h("p", { class: "hint", role: "status" });
  const isDone = await ask(
    { title: `Install ${name}`, verb: "Install", isWide: true },
    [fields, waiting],
    async (signal) => {
      const activation = read();
      waiting.textContent = "Every voter compiles the module. That can take a minute.";
      try {
        await call(
          "Module/Activate",
          { name, digest: (await uploaded(signal)).digest, ...activation },
          LONG,
        );
      } finally {
        waiting.textContent = "";
      }
      toast(`${name} is active.`);
    },
  );
  if (isDone) go(href("modules/module", { name }));
}

async function uploadOwn() {
  const picker = input({ type: "file", required: true, accept: ".wasm" });
  /** @type {Awaited<ReturnType<typeof put>>[]} */
  const uploads = [];
  const fields = field("Component", picker, "The .wasm file that instarctl module build writes.");
  await ask({ title: "Upload a module", verb: "Upload" }, fields, async (signal) =>
    uploads.push(await put(chosenFile(picker), signal)),
  );
  for (const upload of uploads)
    await activate(upload.name, upload.module, () => Promise.resolve(upload));
}

/** @param {Api.Modules} installed @param {Api.ModuleWork[]} works */
function installedCard({ modules = [], components = [] }, works) {
  const rows = modules.map((module) => {
    const { name, digest } = module;
    const own = works.filter((work) => work.name === name);
    const title = [
      link(href("modules/module", { name }), h("strong", "", name)),
      h("div", "hint", components.find((it) => it.digest === digest)?.version),
    ];
    const cost = [
      count(total(own, "runs")),
      count(total(own, "failures")),
      latency(total(own, "time_us") / 1e6),
    ];
    return row(COLUMNS, name, [title, statusBadge(module), grantList(module), ...cost]);
  });
  const none = state(
    "module",
    "No modules yet",
    "Install one from the standard library, or upload your own.",
  );
  return card("Installed", "", rows.length > 0 ? table("Installed modules", COLUMNS, rows) : none);
}

/** @param {{ name: string, summary: string }[]} library @param {Api.Module[]} modules */
function libraryCard(library, modules) {
  const items = library.map(({ name, summary }) => {
    const install = () =>
      activate(name, undefined, async (signal) =>
        put(await download(`library/${name}.wasm`), signal),
      );
    const isInstalled = modules.some((module) => module.name === name);
    const action = isInstalled
      ? badge("good", "Installed")
      : mayAdminister() && button("Install", install, "small", `Install ${name}`);
    return h("li", "", h("div", "", h("h3", "", name), action), h("p", "muted", summary));
  });
  return card("Standard library", "", h("ul", "tiles", items));
}

/** Only the root role may list modules, but other roles may be allowed to call one. */
function openByName() {
  const name = input({ required: true });
  const hint = "Only the root role can list modules. You can call those that your roles allow.";
  return card(
    "",
    "",
    form(field("Module", name, hint), submit("Open"), () =>
      go(href("modules/module", { name: name.value })),
    ),
  );
}

/** @param {Visit} visit */
export function modulesPage({ signal }) {
  if (!session.isRoot) return [heading("Modules", LEAD), openByName()];
  const view = live(
    signal,
    () => POLL_MS,
    async () => {
      const [installed, { works = [] }, library] = await Promise.all([
        call("Module/List", {}, { signal }),
        call("Module/Statistics", {}, { signal }),
        call("library", {}, { signal }),
      ]);
      return [
        installedCard(installed, works),
        libraryCard(library.modules, installed.modules ?? []),
      ];
    },
  );
  return [
    heading("Modules", LEAD, mayAdminister() && button([icon("upload"), "Upload"], uploadOwn)),
    view.element,
  ];
}
