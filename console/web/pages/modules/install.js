// Installs a module from the standard library or from a file.
//
// Cancel works until the activation is sent, and removes what the dialog has uploaded.

import { LONG, call, chunks, download } from "../../api/client.js";
import { fromFile } from "../../lib/bytes.js";
import { go, href } from "../../lib/route.js";
import { sleep } from "../../lib/time.js";
import { memberName, unreachable } from "../../state/cluster.js";
import { h } from "../../ui/dom.js";
import { toast } from "../../ui/feedback.js";
import { ask, chosenFile, field, input } from "../../ui/form.js";
import { notice } from "../../ui/parts.js";
import { activationForm } from "./fields.js";
import { componentOf, forForm } from "./parts.js";

const POLL_MS = 250;

class Upload {
  digest = "";
  /** The components that this upload has added to the cluster. */
  #added = new Set(/** @type {Api.Base64[]} */ ([]));

  /** It is not aborted, because only its response names what must be removed. @param {Blob} file */
  async send(file) {
    const before = await call("Module/List", {});
    ({ digest: this.digest } = await call("Module/Put", chunks(await fromFile(file)), LONG));
    if (!componentOf(before, this.digest)) this.#added.add(this.digest);
  }

  /**
   * Polls until the voters have done enough with the component.
   * @param {(component: Api.ModuleComponent) => unknown} isDone @param {AbortSignal} signal
   */
  async until(isDone, signal) {
    for (; ; await sleep(POLL_MS, signal)) {
      const listed = await call("Module/List", {}, { signal });
      const component = componentOf(listed, this.digest);
      if (!component) throw new Error("The upload was replaced by a later one. Upload it again.");
      if (component.refusal) throw new Error(component.refusal);
      if (isDone(component)) return { listed, component };
    }
  }

  /** The server keeps a component that a module uses. */
  async discardUnused() {
    for (const digest of this.#added) await call("Module/Discard", { digest });
  }
}

/** @param {Api.ModuleComponent} component */
function progress({ ready_voters = 0, voters }) {
  const absent = unreachable().map(({ member }) => ` ${memberName(member.ID)} does not respond.`);
  return `Every voter must compile the module: ${ready_voters} of ${voters} have.${absent.join("")}`;
}

/** @param {Api.Modules} listed @param {Api.Module} old @param {Api.ModuleComponent} component */
function replacement(listed, old, { digest, version }) {
  const title =
    digest === old.digest
      ? `This version of ${old.name} is already installed`
      : `Version ${version} replaces the installed version ${componentOf(listed, old.digest)?.version}`;
  const effects = [
    !old.enabled && h("strong", "", "The module is disabled, and this enables it. "),
    digest !== old.digest && "It keeps the private rows, and you can roll back.",
  ];
  return notice("warn", title, effects);
}

/**
 * @param {Upload} upload @param {{ name: string, old?: Api.Module, note?: HTMLElement }} subject
 * @param {() => Promise<Blob>} [file] Unless it is uploaded.
 */
async function activate(upload, { name, old, note }, file) {
  const { fields, read } = activationForm(name, old);
  const waiting = h("p", { class: "hint", role: "status" });
  const verb = old ? "Replace" : "Install";
  const isCompiled = (/** @type {Api.ModuleComponent} */ component) => {
    waiting.textContent = progress(component);
    return component.ready_voters === component.voters;
  };
  const texts = { title: `${verb} ${name}`, verb, isWide: true };
  const isDone = await ask(texts, [note, fields, waiting], async (cancellable) => {
    const request = { name, expected_settings_version: old?.settings_version ?? "", ...read() };
    try {
      waiting.textContent = "Uploading the module.";
      await cancellable(async (signal) => {
        if (file) await upload.send(await file());
        await upload.until(isCompiled, signal);
      });
      await forForm(call("Module/Activate", { ...request, digest: upload.digest }, LONG));
    } finally {
      waiting.textContent = "";
    }
    toast(`${name} is installed.`);
  });
  if (isDone) return go(href("modules/module", { name }));
  await upload.discardUnused();
}

/** @param {string} name */
export const installStandard = (name) =>
  activate(new Upload(), { name }, () => download(`library/${name}.wasm`));

export async function installOwn() {
  const [upload, picker] = [new Upload(), input({ type: "file", required: true, accept: ".wasm" })];
  const fields = field("Component", picker, "The .wasm file that instarctl module build writes.");
  /** @type {Awaited<ReturnType<Upload["until"]>>[]} */
  const named = [];
  const isUploaded = await ask(
    { title: "Upload a module", verb: "Upload" },
    fields,
    (cancellable) =>
      cancellable(async (signal) => {
        await upload.send(chosenFile(picker));
        // Its name is known once a voter has compiled it.
        named.push(await upload.until(({ name }) => name, signal));
      }),
  );
  if (!isUploaded) return upload.discardUnused();
  const [{ listed, component }] = named;
  const { name = "" } = component;
  const old = listed.modules?.find((it) => it.name === name);
  return activate(upload, { name, old, note: old && replacement(listed, old, component) });
}
